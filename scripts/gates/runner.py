"""Runs the sections of a plan, each in a process group and with a log of its own."""

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from .plan import Stage, sections
from .report import Result, State

# For a section to remove its containers after an interruption.
CLEAN_UP_S = 90
# Only against a section that hangs. The longest one takes a third of this on two cores.
TIMEOUT_S = 3 * 3600


async def run(plan: list[Stage], folder: Path, check_source: Callable[[], None]) -> list[Result]:
    """Goes on after a failure. `check_source` raises if the source has changed meanwhile."""
    results: dict[str, Result] = {}

    async def run_lane(lane: list[str]) -> None:
        for section in lane:
            print(f"{section:<16} begins")
            results[section] = await _execute(section, folder / f"{section}.log")
            check_source()
            print(results[section].row())

    for stage in plan:
        # Unlike `gather`, a group waits until all lanes have cleaned up.
        async with asyncio.TaskGroup() as group:
            for lane in stage:
                group.create_task(run_lane(lane))
    return [results[section] for section in sections(plan)]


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
        is_busy = any(line.startswith("control:") and "too busy" in line for line in lines)
        return Result(section, State.FAILED, seconds, f"{'timed out; ' * (code is None)}{'on a busy machine; ' * is_busy}see {log.name}")
    skips = dict.fromkeys(line.removeprefix("skipped: ") for line in lines if line.startswith("skipped: "))
    return Result(section, State.SKIPPED if skips else State.PASSED, seconds, "; ".join(skips))


async def _end_group(child: asyncio.subprocess.Process) -> None:
    """As Ctrl-C does, after which the tests clean up. Then it kills what is left."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(child.pid, signal.SIGINT)
        try:
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(child.wait(), CLEAN_UP_S)
        finally:
            os.killpg(child.pid, signal.SIGKILL)
