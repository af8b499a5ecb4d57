"""Runs the sections of a plan that are due, each in a process group and with a log of its own."""

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable, Container
from pathlib import Path

from .plan import REAL_TIME, Stage, sections
from .record import Record, Result, State

# For a section to remove its containers after an interruption.
CLEAN_UP_S = 90
# Only against a section that hangs. The longest one takes a third of this on two cores.
TIMEOUT_S = 3 * 3600


async def run(plan: list[Stage], record: Record, check_source: Callable[[], None], kept: Container[str] = ()) -> None:
    """`check_source` raises if the source is no longer that of the record. The `kept` sections do not run, even if they are due."""

    async def run_lane(lane: list[str]) -> None:
        for section in filter(record.is_due, lane):
            if section in kept:
                continue
            print(f"{section:<16} begins")
            result = await _execute(section, record.next_log(section))
            check_source()
            record.add(section, result)
            print(record.row(section))

    for stage in plan:
        # Unlike `gather`, a group waits until all lanes have cleaned up.
        async with asyncio.TaskGroup() as group:
            for lane in stage:
                group.create_task(run_lane(lane))


async def _execute(section: str, log: Path) -> Result:
    began = time.monotonic()
    with log.open("w") as output:
        child = await asyncio.create_subprocess_exec(
            "scripts/test.sh", section, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0
        )
    try:
        code = await asyncio.wait_for(child.wait(), TIMEOUT_S)
    except TimeoutError:
        code = None
    finally:
        await _end_group(child)
    seconds, lines = round(time.monotonic() - began), log.read_text(errors="replace").splitlines()
    if code != 0:
        # `in_real_time` prints it after a failure.
        control = "".join(line for line in lines if line.startswith("control:"))
        note = f"{'timed out; ' * (code is None)}{'on a busy machine; ' * ('too busy' in control)}see {log.name}"
        is_in_real_time = section in sections(REAL_TIME) and (bool(control) or code is None)
        return Result(State.FAILED, seconds, note, is_in_real_time, log.name)
    skips = dict.fromkeys(line.removeprefix("skipped: ") for line in lines if line.startswith("skipped: "))
    return Result(State.SKIPPED if skips else State.PASSED, seconds, "; ".join(skips))


async def _end_group(child: asyncio.subprocess.Process) -> None:
    """As Ctrl-C does, after which the tests clean up. Then it kills what is left."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGINT)
        try:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(child.wait(), CLEAN_UP_S)
        finally:
            os.killpg(child.pid, signal.SIGKILL)
