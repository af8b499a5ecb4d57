"""Runs or resumes the release gate, or with --search the search, and prints its table. The last line is the verdict. --status runs nothing."""

import asyncio
import fcntl
import os
import signal
import subprocess
import sys
from pathlib import Path

from . import findings, plan, runner
from .record import Record


class GateError(Exception):
    """The gate cannot have a result."""


def clean_commit() -> str:
    try:
        changes = subprocess.check_output(["git", "--no-optional-locks", "status", "--porcelain"], text=True).splitlines()
        commit = subprocess.check_output(["git", "rev-parse", "HEAD"], text=True)[:12]
    except (OSError, subprocess.CalledProcessError):
        raise GateError("its results belong to a commit, and git finds none here") from None
    if changes:
        raise GateError(f"its results belong to a commit, and {changes[0][3:]} is not committed; commit or remove it, and run it again")
    return commit


async def run(stages: list[plan.Stage], record: Record, kept: list[str]) -> None:
    def check_source() -> None:
        if clean_commit() != record.folder.name:
            raise GateError(f"the checkout is no longer at {record.folder.name}")

    running = asyncio.create_task(runner.run(stages, record, check_source, kept))
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # nohup ignores the last one.
        if stop != signal.SIGHUP or signal.getsignal(stop) != signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(stop, running.cancel)
    try:
        await running
    except asyncio.CancelledError:
        raise GateError("it was interrupted; the same command goes on from here") from None
    except ExceptionGroup as group:
        raise group.exceptions[0] from None


def main(is_search: bool) -> bool:
    target = Path(os.environ.get("CARGO_TARGET_DIR") or "target")
    stages = plan.SEARCH if is_search else plan.GATE
    folder = target / (f"search/{os.environ['SEED']}" if is_search else "release-gate") / clean_commit()
    # The gate's failures in real time outlive the commit.
    record = Record(folder, plan.sections(stages), marks=folder if is_search else folder.parent)
    if "--status" not in sys.argv:
        folder.mkdir(parents=True, exist_ok=True)
        try:
            # The lock ends with this process.
            fcntl.flock(os.open(target, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise GateError("the gate or the search is already running in this checkout") from None
        print(f"the logs go to {folder}; SEED={os.environ['SEED']} ./scripts/test.sh SECTION repeats a section")
        asyncio.run(run(stages, record, findings.kept_sections(record) if is_search else []))
    print("", *map(record.row, plan.sections(stages)), "", f"logs: {folder}", sep="\n")
    if is_search:
        return findings.judge(record)
    print(record.verdict())
    return record.has_passed()


if __name__ == "__main__":
    try:
        sys.exit(not main("--search" in sys.argv))
    except (GateError, OSError, subprocess.CalledProcessError) as error:
        print(f"{'the search' if '--search' in sys.argv else 'the release gate'} has NOT passed: {error}")
        sys.exit(1)
