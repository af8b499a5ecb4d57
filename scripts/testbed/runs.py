"""Runs a command once for each of some numbers, each time in a process and a network namespace of its own."""

import argparse
import asyncio
import enum
import os
import resource
import shutil
import signal
import subprocess
import sys
import tempfile
import traceback
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from .process import SetupError, bound_to_parent

# Set for a child: the number of its run.
RUN_VARIABLE = "TESTBED_RUN"

# Gets its number and an empty folder, prints its results, and returns whether it has passed.
Run = Callable[[int, Path], Awaitable[bool]]


class Verdict(enum.IntEnum):
    """The values are exit codes."""

    PASSED = 0
    FAILED = 1
    NO_RESULT = 2


def add_jobs_option(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="runs at a time (default: one for each core)")


def run_all(run: Run, numbers: Sequence[int], jobs: int, timeout_s: float) -> Verdict:
    """Starts this program again for each number. There, the same call carries out that one run."""
    if own_number := os.environ.get(RUN_VARIABLE):
        return _run_here(run, int(own_number), timeout_s)
    # The children end with this process, and clean up by themselves.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    namespace = _namespace_command()
    if not namespace:
        print("no right to a network namespace: one run at a time, on the plain loopback")

    def run_child(number: int) -> subprocess.CompletedProcess[str]:
        command = [*namespace, *bound_to_parent(sys.executable, *sys.orig_argv[1:], death_signal="TERM")]
        environment = os.environ | {RUN_VARIABLE: str(number)}
        return subprocess.run(command, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)

    by_verdict: dict[Verdict, list[int]] = {verdict: [] for verdict in Verdict}
    with ThreadPoolExecutor(jobs if namespace else 1) as pool:
        for number, child in zip(numbers, pool.map(run_child, numbers), strict=True):
            print(child.stdout, end="", flush=True)
            by_verdict[Verdict(child.returncode) if child.returncode in (0, 1) else Verdict.NO_RESULT].append(number)
    summary = f"{len(by_verdict[Verdict.PASSED])} of {len(numbers)} passed"
    for verdict, label in ((Verdict.FAILED, "failed"), (Verdict.NO_RESULT, "no result")):
        if by_verdict[verdict]:
            summary += f"; {label}: {' '.join(map(str, by_verdict[verdict]))}"
    print(summary)
    return next((verdict for verdict in (Verdict.FAILED, Verdict.NO_RESULT) if by_verdict[verdict]), Verdict.PASSED)


def _namespace_command() -> list[str]:
    """Returns the words that run a command in a new network namespace; none if that is not permitted."""
    for options in (["--net"], ["--user", "--map-root-user", "--net"]):
        command = ["unshare", *options, "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        if subprocess.run([*command, "true"], capture_output=True, check=False).returncode == 0:
            return command
    return []


def _run_here(run: Run, number: int, timeout_s: float) -> Verdict:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    folder = Path(tempfile.mkdtemp(prefix=f"testbed-{number}-"))

    async def bounded() -> bool:
        task = asyncio.ensure_future(run(number, folder))
        for stop in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(stop, task.cancel)
        try:
            return await asyncio.wait_for(task, timeout_s)
        except TimeoutError:
            raise SetupError(f"not finished within {timeout_s:.0f} s") from None

    try:
        verdict = Verdict.PASSED if asyncio.run(bounded()) else Verdict.FAILED
    except asyncio.CancelledError:
        shutil.rmtree(folder)
        return Verdict.NO_RESULT
    except Exception as error:  # noqa: BLE001 - uncaught, it would exit with 1, which means a result
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        print(f"{number}: no result: {error if isinstance(error, SetupError) else ''.join(traceback.format_exception(error))}")
        verdict = Verdict.NO_RESULT
    if verdict == Verdict.PASSED:
        shutil.rmtree(folder)
    else:
        print(f"logs are in {folder}")
    return verdict
