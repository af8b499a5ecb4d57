"""Runs or resumes the release gate in the current checkout, and prints its table. With --status, it only prints the table.

Exits with 0 if all sections have passed or were skipped, and otherwise with 1. The last line is the verdict.
"""

import asyncio
import fcntl
import os
import signal
import subprocess
import sys
from pathlib import Path

from .plan import PLAN
from .record import Record
from .runner import Runner


class GateError(Exception):
    """The gate cannot have a result."""


def git(*arguments: str) -> str:
    try:
        return subprocess.run(["git", *arguments], capture_output=True, text=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError):
        raise GateError("its results belong to a commit, and git finds none here") from None


def clean_commit() -> str:
    if changes := git("--no-optional-locks", "status", "--porcelain").splitlines():
        raise GateError(
            f"its results belong to a commit, and {changes[0][3:]} is not committed; commit or remove it, and run the gate again"
        )
    return git("rev-parse", "HEAD")[:12]


async def run(commit: str, record: Record) -> None:
    def check_source() -> None:
        if clean_commit() != commit:
            raise GateError(f"the checkout is no longer at {commit}")

    running = asyncio.create_task(Runner(["scripts/test.sh"], record, check_source).run(PLAN))
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        # nohup ignores the last one.
        if stop != signal.SIGHUP or signal.getsignal(stop) != signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(stop, running.cancel)
    try:
        await running
    except asyncio.CancelledError:
        print("interrupted; the same command goes on from here")
    except ExceptionGroup as group:
        error: BaseException = group
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        raise error from None


def main() -> int:
    commit = clean_commit()
    folder = Path(os.environ.get("CARGO_TARGET_DIR") or "target", "release-gate", commit)
    record = Record(folder, PLAN.sections())
    if "--status" not in sys.argv:
        folder.mkdir(parents=True, exist_ok=True)
        with (folder.parent / "lock").open("w") as lock:
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                raise GateError("it is already running in this checkout") from None
            print(f"the logs go to {folder}; SEED={record.seed()} ./scripts/test.sh SECTION repeats a section")
            asyncio.run(run(commit, record))
    print(f"\n{record.table()}\n\nlogs: {folder}\n{record.verdict()}")
    return int(not record.has_passed())


if __name__ == "__main__":
    try:
        sys.exit(main())
    except (GateError, OSError) as error:
        print(f"the release gate has NOT passed: {error}")
        sys.exit(1)
