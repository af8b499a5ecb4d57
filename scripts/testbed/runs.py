"""Runs a command once for each of some cases, such as seeds, each time in a process and a network namespace of its own."""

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
from typing import TypeVar

from .process import SetupError, bound_to_parent

# Set for a child: the index of its case, and whether it has a network namespace of its own.
RUN_VARIABLE, NAMESPACE_VARIABLE = "TESTBED_RUN", "TESTBED_NAMESPACE"

Case = TypeVar("Case")
# Gets its case and an empty folder, prints its results, and returns whether it has passed.
Run = Callable[[Case, Path], Awaitable[bool]]


class Verdict(enum.IntEnum):
    """The values are exit codes."""

    PASSED = 0
    FAILED = 1
    NO_RESULT = 2


def add_jobs_option(parser: argparse.ArgumentParser, per_core: int = 1) -> None:
    jobs = per_core * (os.cpu_count() or 1)
    parser.add_argument("--jobs", type=int, default=jobs, help=f"runs at a time (default: {per_core} for each core)")


def add_holds_option(parser: argparse.ArgumentParser) -> None:
    """`holds_to_play` reads it."""
    parser.add_argument("--holds", choices=("off", "on"), help="play only without held wills, or only with them (default: both)")


def holds_to_play(options: argparse.Namespace) -> list[bool]:
    return [options.holds == "on"] if options.holds else [False, True]


def seed_range(text: str) -> range:
    first, _, last = text.partition("-")
    seeds = range(int(first), int(last or first) + 1)
    if not seeds:
        raise ValueError(text)
    return seeds


def has_own_namespace() -> bool:
    return os.environ.get(NAMESPACE_VARIABLE) == "yes"


def print_replay(arguments: str) -> None:
    """Prints the command that plays a failing seed alone."""
    print(f"to replay: scripts/testbed.sh {arguments}", flush=True)


def run_all(run: Run[Case], cases: Sequence[Case], jobs: int, timeout_s: float, replay: Callable[[Case], str] | None = None) -> Verdict:
    """Starts this program again for each case. There, the same call carries out that one run.

    `replay` returns the arguments of scripts/testbed.sh that play one case.
    """
    if own_index := os.environ.get(RUN_VARIABLE):
        return _run_here(run, cases[int(own_index)], timeout_s)
    # The children end with this process, and clean up by themselves.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    namespace = namespace_command()
    if not namespace:
        print("no right to a network namespace: one run at a time, on the plain loopback")

    # The output of a single run appears while it runs.
    output = subprocess.PIPE if len(cases) > 1 else None

    def run_child(index: int) -> subprocess.CompletedProcess[str]:
        command = [*namespace, *bound_to_parent(sys.executable, *sys.orig_argv[1:], death_signal="TERM")]
        environment = os.environ | {RUN_VARIABLE: str(index), NAMESPACE_VARIABLE: "yes" if namespace else "no"}
        return subprocess.run(command, env=environment, stdout=output, stderr=subprocess.STDOUT, text=True, check=False)

    by_verdict: dict[Verdict, list[Case]] = {verdict: [] for verdict in Verdict}
    with ThreadPoolExecutor(jobs if namespace else 1) as pool:
        for case, child in zip(cases, pool.map(run_child, range(len(cases))), strict=True):
            print(child.stdout or "", end="", flush=True)
            by_verdict[Verdict(child.returncode) if child.returncode in (0, 1) else Verdict.NO_RESULT].append(case)
    summary = f"{len(by_verdict[Verdict.PASSED])} of {len(cases)} passed"
    for verdict, label in ((Verdict.FAILED, "failed"), (Verdict.NO_RESULT, "no result")):
        if by_verdict[verdict]:
            summary += f"; {label}: {', '.join(map(str, by_verdict[verdict]))}"
    for case in [*by_verdict[Verdict.FAILED], *by_verdict[Verdict.NO_RESULT]] if replay else []:
        print_replay(replay(case))
    print(summary)
    return next((verdict for verdict in (Verdict.FAILED, Verdict.NO_RESULT) if by_verdict[verdict]), Verdict.PASSED)


def namespace_command() -> list[str]:
    """Returns the words that run a command in a new network namespace; none if that is not permitted."""
    for options in (["--net"], ["--user", "--map-root-user", "--net"]):
        command = ["unshare", *options, "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
        if subprocess.run([*command, "true"], capture_output=True, check=False).returncode == 0:
            return command
    return []


def _run_here(run: Run[Case], case: Case, timeout_s: float) -> Verdict:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    folder = Path(tempfile.mkdtemp(prefix=f"testbed-{case}-".replace(" ", "-")))

    async def bounded() -> bool:
        task = asyncio.ensure_future(run(case, folder))
        for stop in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(stop, task.cancel)
        try:
            return await asyncio.wait_for(task, timeout_s)
        except TimeoutError:
            raise SetupError(f"not finished within {timeout_s:.0f} s") from None

    try:
        verdict = Verdict.PASSED if asyncio.run(bounded()) else Verdict.FAILED
    except asyncio.CancelledError:
        print(f"{case}: interrupted")
        verdict = Verdict.NO_RESULT
    except Exception as error:  # noqa: BLE001 - uncaught, it would exit with 1, which means a result
        while isinstance(error, ExceptionGroup):
            error = error.exceptions[0]
        print(f"{case}: no result: {error if isinstance(error, SetupError) else ''.join(traceback.format_exception(error))}")
        verdict = Verdict.NO_RESULT
    if verdict == Verdict.PASSED:
        shutil.rmtree(folder)
    else:
        print(f"logs are in {folder}")
    return verdict
