"""Operates a healthy tier, and asks its instances for problems all the time. It passes if none of them is a false alarm.

The day begins busy, with clients that come and go during an upgrade, a reload, `empty`, `level` and a restart. Every problem is false then.
After that the tier is quiet, and has wrong passwords and port scans, so hints at the refused clients are right. Each quiet round has a scale-out
by DNS, a drained scale-in, a rolling restart of the brokers, a certificate renewal, an upgrade of all instances and their rolling restart.
"""

import argparse
import asyncio
import collections
import contextlib
import itertools
import ssl
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from ..connection import Connection, Refused
from ..instance import Instance
from ..mqtt import Connect
from ..process import SetupError, until_ready
from ..runs import run_all
from ..stream import Transport, open_stream
from .scene import POOL, STEADY_CLIENTS, Scene

POLL_INTERVAL_S = 0.3
ROUND_S = 600
# After each step of the busy time, for problems that take a while to appear.
BUSY_PAUSE_S = 60
PASSWORD = "right"
RETIRED_DEVICES, RETRY_INTERVAL_S = 8, 10
TYPING_ERRORS, TYPING_INTERVAL_S = 6, 45
SCANNERS, SCAN_INTERVAL_S = 6, 15
# So rare that the refused attempts outnumber the accepted ones for most of the time.
GOOD_LOGIN_INTERVAL_S = 70
# So often that it has failed many times in a row at every broker before the first scale-out.
FORGOTTEN_INTERVAL_S = 0.5
# They fill the fourth broker, so that the other three get only wrong passwords.
NEW_DEVICES = STEADY_CLIENTS // 3
# The level and the cause of the problem that is right while clients are refused.
HINT = ("warn", "clients_refused")


class Watch:
    """Asks the instances in turn. One that restarts cannot be asked."""

    def __init__(self, scene: Scene) -> None:
        self.answers = 0
        self.false_alarms = 0
        self.expects_hints = False
        self.found: collections.Counter[str] = collections.Counter()
        self._scene, self._start = scene, time.monotonic()

    def log(self, text: str) -> None:
        print(f"{time.monotonic() - self._start:6.0f} s  {text}")

    async def run(self) -> None:
        for index in itertools.cycle(range(len(self._scene.instances))):
            await asyncio.sleep(POLL_INTERVAL_S)
            try:
                problems = await self._scene.problems(index)
            except OSError:
                continue
            self.answers += 1
            for problem in problems:
                key = f"{problem['level']}: {problem['text']}"
                if key not in self.found:
                    self.log(f"PROBLEM: {problem}")
                self.found[key] += 1
                self.false_alarms += not (self.expects_hints and (problem["level"], problem["cause"]) == HINT)


class Strangers:
    """Clients that the brokers rightly refuse."""

    def __init__(self, scene: Scene) -> None:
        self.refusals = 0
        self._scene = scene
        self._hosts = itertools.cycle(instance.host for instance in scene.instances)

    def start(self) -> list[asyncio.Task[None]]:
        devices = [self._retired_device(number) for number in range(RETIRED_DEVICES)]
        return [self._scene.spawn(each) for each in (*devices, self._forgotten_device(), self._typing_errors(), self._port_scans())]

    async def _retired_device(self, number: int) -> None:
        while True:
            await self._try(f"retired-{number}", "old", f"127.9.1.{1 + number}")
            await asyncio.sleep(RETRY_INTERVAL_S)

    async def _forgotten_device(self) -> None:
        """Always comes to the first instance, because each instance judges the brokers by its own logins."""
        while True:
            await self._try("forgotten", "old", "127.9.4.1", self._scene.instances[0].host)
            await asyncio.sleep(FORGOTTEN_INTERVAL_S)

    async def _typing_errors(self) -> None:
        """Many tools choose a new client id for each try."""
        for number in itertools.count(1):
            await self._try(f"tool-{number}", "rihgt", "127.9.2.1")
            await asyncio.sleep(0.5 if number % TYPING_ERRORS else TYPING_INTERVAL_S)

    async def _port_scans(self) -> None:
        while True:
            for number in range(SCANNERS):
                with contextlib.suppress(OSError):
                    stream = await open_stream(next(self._hosts), Transport.TCP, f"127.9.3.{1 + number}")
                    stream.write(b"GET / HTTP/1.0\r\n\r\n")
                    await asyncio.sleep(0.1)
                    stream.close()
            await asyncio.sleep(SCAN_INTERVAL_S)

    async def _try(self, client_id: str, password: str, source: str, host: str | None = None) -> None:
        host = host or next(self._hosts)
        try:
            await Connection.open(await open_stream(host, Transport.TCP, source), Connect(client_id, password=password))
        except Refused:
            self.refusals += 1
        except OSError:
            # Its instance restarts.
            pass
        else:
            raise SetupError(f"a broker has accepted the wrong password of {client_id}")


async def log_in_rarely(scene: Scene) -> None:
    for number in itertools.count():
        await asyncio.sleep(GOOD_LOGIN_INTERVAL_S)
        with contextlib.closing(await scene.connect(f"app-{number}", number)) as connection:
            connection.disconnect()


class Operator:
    """The tasks of a day, done as the guide describes them."""

    def __init__(self, scene: Scene, watch: Watch) -> None:
        self._scene, self._watch = scene, watch
        self._command = scene.instances[0].command
        # The index of the oldest broker in service.
        self._oldest = 0
        self._new_devices: list[asyncio.Task[None]] = []

    async def play_busy_time(self) -> None:
        for step in (self.upgrade, self.reload, self.empty_and_level, self.restart_instance):
            await self._play(step)
            await asyncio.sleep(BUSY_PAUSE_S)

    async def play_round(self, until: float) -> None:
        """Lasts until this time if the steps are fast enough. It is quiet before, between and after them."""
        steps = (self.scale_out, self.scale_in, self.restart_brokers, self.renew_certificate, self.upgrade, self.restart_instances)
        for done, step in enumerate(steps):
            await asyncio.sleep(max(1.0, (until - time.monotonic()) / (len(steps) + 1 - done)))
            await self._play(step)
        await asyncio.sleep(until - time.monotonic())

    async def _play(self, step: Callable[[], Awaitable[None]]) -> None:
        await step()
        await self._scene.all_connected()
        self._watch.log(f"{step.__name__}; {self._watch.answers} answers so far, {self._watch.false_alarms} false alarms")

    async def reload(self) -> None:
        # This changes the fingerprint of the pools, so the instances differ for a moment.
        self._scene.pool_settings = "max_connections = 1000"
        for index in range(len(self._scene.instances)):
            self._scene.write_config(index)
        for instance in self._scene.instances:
            await asyncio.sleep(1)
            await instance.command("reload")

    async def empty_and_level(self) -> None:
        async def has_levelled() -> bool:
            try:
                await self._command("level", POOL)
            except SetupError:
                return False
            return True

        await self._command("empty", self._scene.address(0))
        await asyncio.sleep(BUSY_PAUSE_S)
        await self._command("undrain", self._scene.address(0))
        await until_ready("the pool can be levelled", has_levelled)

    async def restart_instance(self) -> None:
        await self._scene.restart(1)

    async def scale_out(self) -> None:
        await self._scene.add_broker()
        self._publish_brokers()
        # The devices come before wrong passwords have limited the new broker to its even turn, or the others would get some, too.
        await self._until_brokers_are_known(self._scene.instances[:1])
        for number in range(NEW_DEVICES):
            self._new_devices.append(self._scene.spawn(self._scene.stay(f"new-{number}", 0)))
            await asyncio.sleep(0.05)

    async def scale_in(self) -> None:
        for device in self._new_devices:
            device.cancel()
        index = self._oldest
        self._oldest += 1
        await self._command("empty", self._scene.address(index))
        # A container leaves DNS only when it has stopped.
        await self._scene.brokers[index].stop()
        self._publish_brokers()
        await self._until_brokers_are_known(self._scene.instances)
        await self._command("undrain", self._scene.address(index))

    async def restart_brokers(self) -> None:
        for index in range(self._oldest, len(self._scene.brokers)):
            await self._command("empty", self._scene.address(index))
            await self._scene.brokers[index].stop()
            await self._until_brokers_are_known(self._scene.instances, stopped=index)
            await self._scene.brokers[index].start()
            await self._until_brokers_are_known(self._scene.instances)
            await self._command("undrain", self._scene.address(index))
            await self._scene.all_connected()
        await self._command("level", POOL)

    async def renew_certificate(self) -> None:
        async def is_served(host: str) -> bool:
            served = await asyncio.to_thread(ssl.get_server_certificate, (host, Transport.TLS.value), timeout=10)
            return served in (self._scene.folder / "listener.pem").read_text()

        await self._scene.issue_certificate()
        for instance in self._scene.instances:
            await until_ready(f"{instance.name} serves the new certificate", lambda: is_served(instance.host))

    async def upgrade(self) -> None:
        for index in range(len(self._scene.instances)):
            await self._scene.upgrade(index)
            await self._scene.all_connected()

    async def restart_instances(self) -> None:
        for index in range(len(self._scene.instances)):
            await self._scene.restart(index)
            await self._scene.all_connected()

    def _publish_brokers(self) -> None:
        self._scene.name_server.publish(self._scene.broker_hosts[self._oldest :])

    async def _until_brokers_are_known(self, instances: list[Instance], stopped: int | None = None) -> None:
        """Waits until these instances have exactly the brokers in service, and all but the stopped one are healthy."""
        wanted = {self._scene.address(index): index != stopped for index in range(self._oldest, len(self._scene.brokers))}

        async def agrees(instance: Instance) -> bool:
            return {each["address"]: each["healthy"] for each in await instance.endpoints()} == wanted

        for instance in instances:
            await until_ready(f"{instance.name} has the brokers {wanted}", lambda: agrees(instance))


async def everyday(seconds: int, folder: Path) -> bool:
    scene = Scene(folder, password=PASSWORD, has_dns=True)
    async with scene.running():
        watch, strangers, began = Watch(scene), Strangers(scene), time.monotonic()
        operator, tasks = Operator(scene, watch), [scene.spawn(watch.run())]
        await operator.play_busy_time()
        for visitor in scene.visitors:
            visitor.cancel()
        watch.expects_hints, start = True, time.monotonic()
        tasks += [scene.spawn(log_in_rarely(scene)), *strangers.start()]
        rounds = max(1, seconds // ROUND_S)
        for number in range(rounds):
            await operator.play_round(start + seconds * (number + 1) / rounds)
        for task in tasks:
            if task.done():
                task.result()
        elapsed, quiet_s = time.monotonic() - began, time.monotonic() - start
    print(f"{elapsed:.0f} s, {rounds} rounds, {scene.connects} connects, {strangers.refusals} refused logins, {watch.answers} answers")
    print(f"{watch.false_alarms} false alarms and {watch.found.total() - watch.false_alarms} hints in them")
    if watch.answers < elapsed / 2 or strangers.refusals < quiet_s / 2:
        raise SetupError("the instances were asked too rarely, or refused too few logins")
    return not watch.false_alarms


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh problems everyday", description=__doc__)
    parser.add_argument("seconds", nargs="?", type=int, default=3600, help="of the quiet time, at least; default: 3600")
    seconds = parser.parse_args().seconds
    return run_all(everyday, [seconds], jobs=1, timeout_s=seconds + 900)


if __name__ == "__main__":
    sys.exit(main())
