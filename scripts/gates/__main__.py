"""Runs the release gate or, with --weekly, the weekly run, and prints its table. --status prints the gate's table for this commit."""

import asyncio
import fcntl
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path

from . import plan, report, runner

TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or "target")
# In the folder of the logs. Only a run that has reached its end writes it.
TABLE = "table.txt"


class GateError(Exception):
    """The run cannot have a result."""


def clean_commit() -> str:
    try:
        changes = subprocess.check_output(["git", "--no-optional-locks", "status", "--porcelain"], text=True).splitlines()
        commit = subprocess.check_output(["git", "rev-parse", "HEAD"], text=True)[:12]
    except (OSError, subprocess.CalledProcessError):
        raise GateError("its results belong to a commit, and git finds none here") from None
    if changes:
        raise GateError(f"its results belong to a commit, and {changes[0][3:]} is not committed; commit or remove it, and run it again")
    return commit


async def until_stopped(stages: list[plan.Stage], folder: Path, check_source: Callable[[], None]) -> list[report.Result]:
    running = asyncio.create_task(runner.run(stages, folder, check_source))
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # nohup ignores the last one.
        if stop != signal.SIGHUP or signal.getsignal(stop) != signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(stop, running.cancel)
    try:
        return await running
    except asyncio.CancelledError:
        raise GateError("it was interrupted") from None
    except ExceptionGroup as group:
        raise group.exceptions[0] from None


def run(stages: list[plan.Stage], folder: Path, check_source: Callable[[], None], verdict: Callable[[list[report.Result]], str]) -> None:
    TARGET.mkdir(parents=True, exist_ok=True)
    try:
        # The lock ends with this process.
        fcntl.flock(os.open(TARGET, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        raise GateError("the release gate or the weekly run is already running in this checkout") from None
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    print(f"the logs go to {folder}; SEED={os.environ['SEED']} ./scripts/test.sh SECTION repeats a section")
    began = time.monotonic()
    results = asyncio.run(until_stopped(stages, folder, check_source))
    last_line = f"{verdict(results)}: {report.counts(results)}, in {(time.monotonic() - began) / 60:.0f} minutes"
    (folder / TABLE).write_text("\n".join([*(result.row() for result in results), "", f"logs: {folder}", last_line, ""]))


def release_gate() -> bool:
    def check_source() -> None:
        if clean_commit() != commit:
            raise GateError(f"the checkout is no longer at {commit}")

    commit = clean_commit()
    folder = TARGET / "release-gate" / commit
    if "--status" not in sys.argv:
        run(plan.RELEASE, folder, check_source, lambda results: report.release_verdict(results, commit))
    if not (folder / TABLE).exists():
        raise GateError(f"it has not run to its end on {commit}")
    table = (folder / TABLE).read_text()
    print("", table, sep="\n", end="")
    return "\nthe release gate has passed" in table


def weekly_run() -> bool:
    """A failed section is a finding, and blocks nothing."""
    seed = os.environ["SEED"]
    folder = TARGET / "weekly" / seed
    run(plan.WEEKLY, folder, lambda: None, lambda _: f"the weekly run with SEED={seed} has ended")
    print("", (folder / TABLE).read_text(), sep="\n", end="")
    return True


if __name__ == "__main__":
    is_weekly = "--weekly" in sys.argv
    try:
        sys.exit(not (weekly_run() if is_weekly else release_gate()))
    except (GateError, OSError) as error:
        print(f"{'the weekly run has no result' if is_weekly else 'the release gate has NOT passed'}: {error}")
        sys.exit(1)
