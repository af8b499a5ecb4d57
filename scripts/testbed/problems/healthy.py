"""Operates a healthy tier with reconnecting clients, and asks its instances for problems all the time. It passes if there never is one.

Each round has an upgrade, a reload of all instances, `empty`, `undrain` and `level`, and a restart of an instance.
"""

import argparse
import asyncio
import collections
import itertools
import sys
import time
from pathlib import Path

from ..process import SetupError, until_ready
from ..runs import run_all
from .scene import POOL, Scene

POLL_INTERVAL_S = 0.3
ROUND_S = 600
# Pauses of a round.
STEPS = 5


class Watch:
    """Asks the instances in turn. One that restarts cannot be asked."""

    def __init__(self, scene: Scene) -> None:
        self.answers = 0
        # The number of sightings for each level and cause.
        self.kinds: collections.Counter[tuple[str, str]] = collections.Counter()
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
                self.kinds[problem["level"], problem["cause"]] += 1


async def operate(scene: Scene, watch: Watch, number: int, pause_s: float) -> None:
    first, turn = scene.instances[0], number % len(scene.instances)

    async def done(what: str) -> None:
        watch.log(f"{what}; {watch.answers} answers so far, {watch.found.total()} problems")
        await asyncio.sleep(pause_s)
        await scene.all_connected()

    async def has_levelled() -> bool:
        try:
            await first.command("level", POOL)
        except SetupError:
            return False
        return True

    await scene.upgrade(turn)
    await done(f"upgrade of {scene.instances[turn].name}")
    # This changes the fingerprint of the pools, so the instances differ for a moment.
    scene.pool_settings = f"max_connections = {1000 + number}"
    for index in range(len(scene.instances)):
        scene.write_config(index)
    for instance in scene.instances:
        await asyncio.sleep(1)
        await instance.command("reload")
    await done("reload")
    await first.command("empty", scene.address(turn))
    await done(f"empty {scene.address(turn)}")
    await first.command("undrain", scene.address(turn))
    await until_ready("the pool can be levelled", has_levelled)
    await done("undrain and level")
    index = (turn + 1) % len(scene.instances)
    await scene.restart(index)
    await done(f"restart of {scene.instances[index].name}")


async def healthy(seconds: int, folder: Path) -> bool:
    scene = Scene(folder)
    async with scene.running():
        watch, start = Watch(scene), time.monotonic()
        watching = scene.spawn(watch.run())
        rounds = max(1, seconds // ROUND_S)
        for number in range(rounds):
            left_s = start + seconds * (number + 1) / rounds - time.monotonic()
            await operate(scene, watch, number, max(1.0, left_s / STEPS))
        if watching.done():
            watching.result()
        elapsed = time.monotonic() - start
    print(f"{elapsed:.0f} s, {rounds} rounds, {scene.connects} connects, {watch.answers} answers, {watch.found.total()} problems in them")
    if watch.answers < elapsed / 2:
        raise SetupError("the instances were asked too rarely")
    return not watch.found


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh problems healthy", description=__doc__)
    parser.add_argument("seconds", nargs="?", type=int, default=3600, help="at least; default: 3600")
    seconds = parser.parse_args().seconds
    return run_all(healthy, [seconds], jobs=1, timeout_s=seconds + 600)


if __name__ == "__main__":
    sys.exit(main())
