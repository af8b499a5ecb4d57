"""Three instances with default settings in front of three mosquittos, with clients that stay and clients that come and go."""

import asyncio
import base64
import contextlib
import os
import random
import signal
from collections.abc import AsyncIterator, Coroutine
from pathlib import Path

from ..broker import Broker
from ..connection import Connection
from ..instance import ADMIN_PORT, GOSSIP_PORT, Instance, Json
from ..mqtt import Connect, Message, Version
from ..process import SETUP_TIMEOUT_S, SetupError, run, until, until_ready
from ..stream import Transport, open_stream
from . import dns

POOL = "brokers"
STEADY_CLIENTS, VISITORS = 90, 30
VISIT_INTERVAL_S = 7.0
CONNACK_TIMEOUT_S = 30.0


class Scene:
    def __init__(self, folder: Path, password: str | None = None, *, has_dns: bool = False) -> None:
        """With a `password`, the brokers refuse all clients that lack it. With `has_dns`, the instances discover the brokers."""
        self.folder, self._password = folder, password
        self._has_dns = has_dns
        self.name_server = dns.NameServer(folder)
        self._broker_settings = ["allow_anonymous false", f"password_file {folder / 'passwords'}"] if password else []
        self.broker_hosts = [f"127.40.2.{11 + index}" for index in range(3)]
        self.brokers = [Broker([host], folder, self._broker_settings) for host in self.broker_hosts]
        self.instances = [Instance(f"lb-{1 + index}", f"127.40.1.{11 + index}", folder) for index in range(3)]
        # Further lines of the pool's table, for the next configuration that is written.
        self.pool_settings = ""
        self.connects = 0
        self.visitors: list[asyncio.Task[None]] = []
        self._connected: set[str] = set()
        self._tasks: list[asyncio.Task[None]] = []

    @contextlib.asynccontextmanager
    async def running(self, binaries: tuple[str | None, ...] = (None, None, None)) -> AsyncIterator[None]:
        """`binaries` replace the one under test, for each instance."""
        try:
            await self._write_files()
            await asyncio.gather(*(broker.start() for broker in self.brokers))
            if self._has_dns:
                await self.name_server.start(self.broker_hosts)
            for index, binary in enumerate(binaries):
                await self.start(index, binary)
            for instance in self.instances:
                await until_ready(f"{instance.name} knows the others", lambda: self._is_formed(instance))
            for number in range(STEADY_CLIENTS):
                self.spawn(self.stay(f"meter-{number}", number, Transport.TLS if number % 2 else Transport.TCP))
                await asyncio.sleep(0.02)
            self.visitors = [self.spawn(self._visit(number)) for number in range(VISITORS)]
            await self.all_connected()
            yield
        finally:
            for task in self._tasks:
                task.cancel()
            for server in (*self.instances, *self.brokers, self.name_server):
                server.kill()

    def address(self, broker: int) -> str:
        return f"{self.broker_hosts[broker]}:{Transport.TCP.value}"

    def spawn(self, coroutine: Coroutine[None, None, None]) -> asyncio.Task[None]:
        """Runs a task until the scene ends."""
        self._tasks.append(asyncio.create_task(coroutine))
        return self._tasks[-1]

    async def start(self, index: int, binary: str | None = None, keys: str = "gossip.keys") -> None:
        self.write_config(index, keys)
        self.instances[index].spawn(binary)
        await until_ready(f"{self.instances[index].name} is ready", self.instances[index].is_ready)

    async def upgrade(self, index: int) -> None:
        instance = self.instances[index]

        async def generation() -> str:
            return next(member["generation"] for member in (await instance.get("members"))["members"] if member["self"])

        async def has_taken_over() -> bool:
            return await generation() != former

        former = await generation()
        instance.spawn()
        await until_ready(f"a new process of {instance.name} has taken over", has_taken_over)

    async def restart(self, index: int) -> None:
        process = self.instances[index].process
        process.send_signal(signal.SIGTERM)
        while process.exit_code is None:
            await asyncio.sleep(0.2)
        await self.start(index)

    async def restart_broker(self, index: int, *settings: str) -> None:
        self.brokers[index].kill()
        self.brokers[index] = Broker([self.broker_hosts[index]], self.folder, settings)
        await self.brokers[index].start()

    async def add_broker(self) -> None:
        """Starts a broker with a new address. The caller adds it to DNS."""
        self.broker_hosts.append(f"127.40.2.{11 + len(self.brokers)}")
        self.brokers.append(Broker(self.broker_hosts[-1:], self.folder, self._broker_settings))
        await self.brokers[-1].start()

    async def all_connected(self) -> None:
        if not await until(lambda: len(self._connected) >= STEADY_CLIENTS, SETUP_TIMEOUT_S):
            raise SetupError(f"only {len(self._connected)} clients are connected")

    async def problems(self, index: int = 0) -> list[Json]:
        return (await self.instances[index].get("problems?tier"))["problems"]

    def write_config(self, index: int, keys: str = "gossip.keys") -> None:
        instance = self.instances[index]
        seeds = ", ".join(f'"{each.host}:{GOSSIP_PORT}"' for each in self.instances)
        endpoints = ", ".join(f'"{self.address(broker)}"' for broker in range(len(self.brokers)))
        brokers = f'discover = "dns+a://{dns.NAME}:{Transport.TCP.value}"' if self._has_dns else f"endpoints = [{endpoints}]"
        instance.write_config(f"""\
[instance]
name = "{instance.name}"
workers = 1
handover = "{instance.name}.sock"
[admin]
bind = "{instance.host}:{ADMIN_PORT}"
[cluster]
bind = "{instance.host}:{GOSSIP_PORT}"
seeds = [{seeds}]
keys_file = "{keys}"
[dns]
servers = ["{dns.HOST}:{dns.PORT}"]
[log]
access = "errors"
[[listeners]]
bind = "{instance.host}:{Transport.TCP.value}"
[[listeners]]
bind = "{instance.host}:{Transport.TLS.value}"
tls = {{ cert = "listener.pem", key = "listener.pem" }}
[pools.{POOL}]
{brokers}
{self.pool_settings}
""")

    async def connect(self, client_id: str, instance: int, transport: Transport = Transport.TCP, source: str | None = None) -> Connection:
        """Tries the instances in turn, one a second, until a broker accepts the client."""
        fields = Connect(client_id, Version.V5, keep_alive_s=60, will=Message(f"presence/{client_id}", b"offline"), password=self._password)
        while True:
            with contextlib.suppress(OSError):
                async with asyncio.timeout(CONNACK_TIMEOUT_S):
                    stream = await open_stream(self.instances[instance % len(self.instances)].host, transport, source)
                    connection = await Connection.open(stream, fields)
                self.connects += 1
                return connection
            instance += 1
            await asyncio.sleep(1)

    async def stay(self, client_id: str, instance: int, transport: Transport = Transport.TCP) -> None:
        """A device that comes back a second after it was disconnected."""
        while True:
            with contextlib.closing(await self.connect(client_id, instance, transport)) as connection:
                self._connected.add(client_id)
                try:
                    async for _ in connection.messages():
                        pass
                finally:
                    self._connected.discard(client_id)
            await asyncio.sleep(1)

    async def _visit(self, number: int) -> None:
        """An application that connects, publishes and disconnects in order, from an address of its own."""
        rng = random.Random(number)
        await asyncio.sleep(VISIT_INTERVAL_S * number / VISITORS)
        while True:
            with contextlib.closing(await self.connect(f"app-{number}", rng.randrange(3), source=f"127.9.0.{1 + number}")) as connection:
                connection.publish(Message(f"readings/{number}", b"21.5"))
                connection.disconnect()
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(1):
                        async for _ in connection.messages():
                            pass
            await asyncio.sleep(VISIT_INTERVAL_S * rng.uniform(0.8, 1.2))

    async def _is_formed(self, instance: Instance) -> bool:
        return (await instance.get("status"))["members"] == len(self.instances)

    async def _write_files(self) -> None:
        for name in ("gossip.keys", "other.keys"):
            (self.folder / name).touch(mode=0o600)
            (self.folder / name).write_text(base64.b64encode(os.urandom(32)).decode() + "\n")
        if self._password:
            await run("mosquitto_passwd", "-c", "-b", str(self.folder / "passwords"), "device", self._password)
        await self.issue_certificate()

    async def issue_certificate(self) -> None:
        """Replaces the key and the certificate of all instances."""
        pem = str(self.folder / "listener.new")
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", pem]
        names = ["-subj", "/CN=testbed", "-addext", "subjectAltName=DNS:testbed", "-addext", "basicConstraints=CA:FALSE"]
        await run("openssl", "req", "-x509", *key, *names, "-days", "90", "-out", pem)
        os.rename(pem, self.folder / "listener.pem")
