"""Operates a healthy, quiet tier that has retired devices, typing errors and port scans. It passes if no instance ever reports an error.

Each round has an upgrade of all instances and a rolling restart. Hints are right here, and are only counted.
"""

import argparse
import asyncio
import contextlib
import itertools
import sys
import time
from pathlib import Path

from ..connection import Connection, Refused
from ..mqtt import Connect
from ..process import SetupError
from ..runs import run_all
from ..stream import Transport, open_stream
from .healthy import ROUND_S, Watch
from .scene import Scene

PASSWORD = "right"
RETIRED_DEVICES, RETRY_INTERVAL_S = 8, 10
TYPING_ERRORS, TYPING_INTERVAL_S = 6, 45
SCANNERS, SCAN_INTERVAL_S = 6, 15
# So rare that the refused attempts outnumber the accepted ones for most of the time.
GOOD_LOGIN_INTERVAL_S = 70


class Strangers:
    """Clients that the brokers rightly refuse."""

    def __init__(self, scene: Scene) -> None:
        self.refusals = 0
        self._scene = scene
        self._hosts = itertools.cycle(instance.host for instance in scene.instances)

    def start(self) -> list[asyncio.Task[None]]:
        devices = [self._retired_device(number) for number in range(RETIRED_DEVICES)]
        return [self._scene.spawn(each) for each in (*devices, self._typing_errors(), self._port_scans())]

    async def _retired_device(self, number: int) -> None:
        while True:
            await self._try(f"retired-{number}", "old", f"127.9.1.{1 + number}")
            await asyncio.sleep(RETRY_INTERVAL_S)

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

    async def _try(self, client_id: str, password: str, source: str) -> None:
        try:
            await Connection.open(await open_stream(next(self._hosts), Transport.TCP, source), Connect(client_id, password=password))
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


async def operate(scene: Scene, watch: Watch, until: float) -> None:
    """One round, which lasts until this time if its steps are fast enough. It is quiet before, between and after them."""
    pause_s = max(1.0, (until - time.monotonic()) / 3)
    for name, step in (("upgrade", scene.upgrade), ("restart", scene.restart)):
        await asyncio.sleep(pause_s)
        for index, instance in enumerate(scene.instances):
            await step(index)
            await scene.all_connected()
            watch.log(f"{name} of {instance.name}; {watch.answers} answers so far, {watch.errors} errors")
    await asyncio.sleep(until - time.monotonic())


async def everyday(seconds: int, folder: Path) -> bool:
    scene = Scene(folder, password=PASSWORD, visitors=0)
    async with scene.running():
        watch, strangers, start = Watch(scene), Strangers(scene), time.monotonic()
        tasks = [scene.spawn(watch.run()), scene.spawn(log_in_rarely(scene)), *strangers.start()]
        rounds = max(1, seconds // ROUND_S)
        for number in range(rounds):
            await operate(scene, watch, start + seconds * (number + 1) / rounds)
        for task in tasks:
            if task.done():
                task.result()
        elapsed = time.monotonic() - start
    print(f"{elapsed:.0f} s, {rounds} rounds, {scene.connects} connects, {strangers.refusals} refused logins, {watch.answers} answers")
    print(f"{watch.errors} errors and {watch.found.total() - watch.errors} hints in them")
    if watch.answers < elapsed / 2 or strangers.refusals < elapsed / 2:
        raise SetupError("the instances were asked too rarely, or refused too few logins")
    return not watch.errors


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh problems everyday", description=__doc__)
    parser.add_argument("seconds", nargs="?", type=int, default=3600, help="at least; default: 3600")
    seconds = parser.parse_args().seconds
    return run_all(everyday, [seconds], jobs=1, timeout_s=seconds + 600)


if __name__ == "__main__":
    sys.exit(main())
