"""Runs the sections of a plan that have not passed yet, each in a process group and with a log of its own."""

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from .plan import Lane, Plan
from .record import Record, Result, State

# For a section to remove its containers after an interruption.
CLEAN_UP_S = 90
IDLE = ("chrt", "--idle", "0")


@dataclass(frozen=True)
class Runner:
    # It gets the name of a section as its last argument.
    command: Sequence[str]
    record: Record
    # Raises if the source is no longer that of the record.
    check_source: Callable[[], None]
    # Only against a section that hangs. The longest one takes a third of this on two cores.
    timeout_s: float = 3 * 3600

    async def run(self, plan: Plan) -> None:
        async with asyncio.TaskGroup() as group:
            builds = group.create_task(self._stage(plan.builds))
            await self._stage([plan.shared_build])
            idle_builds = group.create_task(self._stage(plan.idle_builds, prefix=IDLE))
            await builds
            beside_builds = group.create_task(self._stage([plan.beside_builds]))
            await idle_builds
            group.create_task(self._stage(plan.background, prefix=IDLE))
            await beside_builds
            await self._stage(plan.waiting)
            await self._stage([plan.one_by_one])

    async def _stage(self, lanes: list[Lane], prefix: Sequence[str] = ()) -> None:
        async with asyncio.TaskGroup() as group:
            for lane in lanes:
                group.create_task(self._lane(lane, prefix))

    async def _lane(self, lane: Lane, prefix: Sequence[str]) -> None:
        for section in lane:
            if self.record.latest(section).state != State.PASSED:
                print(f"{section:<16} begins")
                result = await self._execute([*prefix, *self.command, section], self.record.next_log(section))
                self.check_source()
                self.record.add(section, result)
                print(self.record.row(section))

    async def _execute(self, command: list[str], log: Path) -> Result:
        began = time.monotonic()
        environment = os.environ | {"SEED": str(self.record.seed())}
        with log.open("w") as output:
            child = await asyncio.create_subprocess_exec(
                *command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0
            )
        try:
            code = await asyncio.wait_for(child.wait(), self.timeout_s)
        except TimeoutError:
            code = None
        finally:
            await _end_group(child)
        return _result(code, round(time.monotonic() - began), log)


async def _end_group(child: asyncio.subprocess.Process) -> None:
    """As Ctrl-C does, after which the tests clean up. Then it kills what is left."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGINT)
        try:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(child.wait(), CLEAN_UP_S)
        finally:
            os.killpg(child.pid, signal.SIGKILL)


def _result(code: int | None, seconds: int, log: Path) -> Result:
    lines = log.read_text(errors="replace").splitlines()
    if code is None:
        return Result(State.FAILED, seconds, f"timed out; see {log.name}")
    if code != 0:
        was_busy = any(line.endswith("the machine is too busy") for line in lines)
        return Result(State.FAILED, seconds, f"{'on a busy machine; ' if was_busy else ''}see {log.name}")
    skips = dict.fromkeys(line.removeprefix("skipped: ") for line in lines if line.startswith("skipped: "))
    return Result(State.SKIPPED if skips else State.PASSED, seconds, "; ".join(skips))
