"""The everyday tasks of the guide, which may fire no alert, and losses of clients that such a task must not hide.

Their docstrings become the comments of the generated tests.
"""

import asyncio
import os
import ssl

from ..instance import Instance, binary
from ..process import run
from .incident import Incident


def released() -> str:
    return os.environ["RELEASED"]


class Task(Incident):
    """Base class for tasks. The devices have TLS and wills, and stay connected until they are closed."""

    devices = 60
    stay = (3600, 3600)
    has_wills = True
    counts_devices = True

    async def prepare(self) -> None:
        key = ["-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-keyout", f"{self.folder}/server.key"]
        names = ["-subj", "/CN=mqtt.example", "-addext", "subjectAltName=DNS:mqtt.example"]
        await run("openssl", "req", "-x509", "-days", "90", *key, *names, "-out", f"{self.folder}/server.crt")
        self.tls = ssl.create_default_context(cafile=self.folder / "server.crt")
        self.tls.check_hostname = False

    async def reload_all(self) -> None:
        """Changes a key of the pool in each file, and applies it."""
        self.pool = "max_connections = 5000"
        for instance in self.instances:
            instance.write_config(self.configuration(instance))
        await self.instances[0].command("reload", "--all")

    async def lose_devices(self) -> None:
        """After a minute, half of the devices leave for good."""
        await asyncio.sleep(60)
        for task in self.tasks[::2]:
            task.cancel()


class Reload_All(Task):
    """A task: `reload --all` applies a changed pool."""

    async def strike(self) -> None:
        await self.reload_all()


class Empty(Task):
    """A task: `empty` takes a broker out of service, which is then stopped for four minutes."""

    async def strike(self) -> None:
        await self.instances[0].command("empty", self.broker_hosts[0])
        self.brokers[0].kill()
        await asyncio.sleep(240)
        await self.brokers[0].start()
        await self.instances[0].command("undrain", self.broker_hosts[0])


class Level(Task):
    """A task: a broker is added, and `level` moves clients to it."""

    listed = 2

    def endpoints(self) -> str:
        return f"endpoints = {[f'{host}:1883' for host in self.broker_hosts[: self.listed]]}"

    async def strike(self) -> None:
        self.listed = 3
        await self.reload_all()
        await asyncio.sleep(30)
        await self.instances[0].command("level")


class Upgrade(Task):
    """A task: new processes take over from those of another release, which keep the clients with TLS for 15 minutes."""

    def binaries(self) -> tuple[str, str]:
        """Returns the binary of the old processes, and that of the new ones."""
        return released(), binary()

    def start(self, instance: Instance, *variables: str) -> None:
        old, new = self.binaries()
        instance.write_config(self.configuration(instance))
        instance.spawn(new if instance.processes else old, wrapper=("env", *variables))

    async def strike(self) -> None:
        for instance in self.instances:
            self.start(instance)
            await asyncio.sleep(20)


class Upgrade_And_Reload(Upgrade):
    """A task: new processes of the same release take over, and `reload --all` then changes a pool, which the old ones do not follow."""

    def binaries(self) -> tuple[str, str]:
        return binary(), binary()

    async def strike(self) -> None:
        await super().strike()
        await self.reload_all()


class Loss_In_Upgrade(Upgrade):
    """Half of the devices leave while old processes serve them."""

    alert = "TidegateClientsLost", 480

    async def strike(self) -> None:
        await super().strike()
        await self.lose_devices()


class Lone_Upgrade(Upgrade):
    """A task: the upgrade of a single instance without [cluster]."""

    size = 1

    def cluster(self, instance: Instance) -> str:
        return ""


class Loss_In_Lone_Upgrade(Lone_Upgrade):
    """Half of the devices leave while the old process of an instance without [cluster] serves them."""

    alert = "TidegateClientsLost", 440

    async def strike(self) -> None:
        await super().strike()
        await self.lose_devices()
