"""Runs each case in its own proxy, imports it, runs the result in tidegate, and compares what happens to the same clients."""

import argparse
import asyncio
import contextlib
import functools
import os
import re
import shutil
import socket
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from .. import runs
from ..machine import packaged
from ..process import SETUP_TIMEOUT_S, Process, SetupError
from . import emqx, haproxy, nginx, pki
from .brokers import Brokers
from .case import PROXY_HOST, Case, Dice
from .probes import Outcome, Probe, Prober, first_probes, variations

SUITES = ("haproxy", "nginx", "emqx")

# Seeds in one run. Runs can be side by side, and HAProxy lets some clients wait for its inspect delay, so many --jobs help.
BATCH = 100

# The exit code of `tidegate import` if a listener is commented out, or `check` refuses the result.
EXIT_REFUSED = 64


@functools.cache
def _nginx_settings() -> str:
    build = subprocess.run(["nginx", "-V"], capture_output=True, text=True, check=True).stderr
    # In a user namespace, root is the only user that it can give its folders to.
    settings = "daemon off; master_process off; pid nginx.pid; user root;"
    # A build without this file has the module built in.
    for folder in re.findall(r"--modules-path=(\S+)", build):
        with contextlib.suppress(FileNotFoundError):
            settings += f"load_module {packaged(f'{folder}/ngx_stream_module.so')};"
    return settings


def _listens(port: int) -> bool:
    """Connects from an address that no probe has, because the connection counts towards its limits."""
    try:
        socket.create_connection((PROXY_HOST, port), SETUP_TIMEOUT_S, ("127.77.200.1", 0)).close()
    except ConnectionRefusedError:
        return False
    except ConnectionResetError:
        # A rule has refused it already.
        pass
    return True


@contextlib.contextmanager
def _running(log: Path, ports: list[int], *command: str) -> Iterator[None]:
    process = Process(log, *command)
    try:
        deadline = time.monotonic() + SETUP_TIMEOUT_S
        while not all(map(_listens, ports)):
            has_ended = os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            if has_ended or time.monotonic() > deadline:
                raise SetupError(f"does not start: {log.read_text()[-600:]}")
            time.sleep(0.02)
        yield
    finally:
        process.kill()


def _probe_original(case: Case, folder: Path, prober: Prober) -> dict[Probe, Outcome]:
    name = next(iter(case.files))
    command = ["haproxy", "-db", "-f", name]
    if name == "nginx.conf":
        command = ["nginx", "-p", str(folder), "-e", "stderr", "-c", str(folder / name), "-g", _nginx_settings()]
    variables = [f"{variable}={value}" for variable, value in case.environment.items()]
    outcomes: dict[Probe, Outcome] = {}
    with _running(folder / "original.log", [port.number for port in case.ports], "env", *variables, *command):
        for port in case.ports:
            first = {probe: prober.run(probe) for probe in first_probes(port)}
            good = max(first, key=lambda probe: first[probe].served)
            outcomes |= first | {probe: prober.run(probe) for probe in variations(good, port, Dice(port.number))}
    return outcomes


def _compare(case: Case, folder: Path, prober: Prober, counts: Counter[str]) -> list[str]:
    """Runs in `folder`, which has the files of the case. Returns the failures."""
    theirs = _probe_original(case, folder, prober)
    tidegate = os.environ["TIDEGATE"]
    imported = subprocess.run([tidegate, "import", next(iter(case.files)), "--lists", "."], capture_output=True, text=True, check=False)
    is_closed = "is commented out" in imported.stderr
    ports = [int(port) for port in re.findall(r'(?m)^bind = ".*:(\d+)"', imported.stdout)]
    if imported.returncode != (EXIT_REFUSED if is_closed or not ports else 0):
        raise SetupError(f"import exits with {imported.returncode}: {imported.stderr}")
    has_todo = "\n# TODO " in imported.stdout
    counts.update({"without a TODO": not has_todo, "with a closed listener": is_closed, "probes": len(theirs)})
    counts["served by the original"] += sum(bool(outcome.served) for outcome in theirs.values())
    workers = "" if "\n[instance]" in imported.stdout else "[instance]\nworkers = 1\n"
    (folder / "tidegate.toml").write_text(f'{imported.stdout}\n{workers}[admin]\nbind = "{PROXY_HOST}:19090"\n')
    with _running(folder / "tidegate.log", ports, tidegate, "run", "-c", "tidegate.toml") if ports else contextlib.nullcontext():
        ours = {probe: prober.run(probe) for probe in theirs}
    describe = lambda probe: f"{probe}: original {theirs[probe]}, tidegate {ours[probe]}"
    wrong = [f"served wrongly: {describe(probe)}" for probe in theirs if ours[probe].served > theirs[probe].served]
    silent = [f"different without a TODO: {describe(probe)}" for probe in theirs if ours[probe] != theirs[probe] and not has_todo]
    counts.update({"served wrongly": bool(wrong), "different without a TODO": bool(silent)})
    return wrong or silent


def _cases(suite: str, seeds: list[int]) -> dict[str, Case]:
    if suite == "emqx":
        return emqx.cases()
    generate = haproxy.generate if suite == "haproxy" else nginx.generate
    return {f"{suite} {seed}": generate(seed) for seed in seeds}


async def _run_suite(suite: str, seeds: list[int], root: Path) -> bool:
    certificates = root / "pki"
    certificates.mkdir()
    pki.make(certificates)
    prober = Prober(certificates, Brokers(certificates))
    cases, counts, has_passed = _cases(suite, seeds), Counter[str](), True
    for name, case in cases.items():
        folder = root / name.replace(" ", "-")
        folder.mkdir()
        for file in ("server.pem", "server.crt", "server.key", "second.pem", "second.crt", "second.key", "ca.crt", "ca2.crt", "ca.crl"):
            shutil.copy(certificates / file, folder)
        for file, text in case.files.items():
            (folder / file).parent.mkdir(parents=True, exist_ok=True)
            (folder / file).write_text(text)
        own = Counter[str]()
        with contextlib.chdir(folder):
            try:
                failures = _compare(case, folder, prober, own)
            except SetupError as error:
                failures = [f"no result: {error}"]
                own["without a result"] = 1
        if suite == "emqx" and not (own["without a TODO"] and own["served by the original"]):
            failures.append("has a TODO, or serves no client")
        counts.update(own)
        for failure in failures[:3]:
            print(f"{name}: {failure}", flush=True)
        has_passed &= not failures
        if failures:
            runs.print_replay("imports --only emqx" if suite == "emqx" else f"imports {name.split()[1]} --only {suite}")
        else:
            shutil.rmtree(folder)
        # Lets a signal or the time limit end the run.
        await asyncio.sleep(0)
    print(f"{suite}: {len(cases)} configurations; " + ", ".join(f"{count:d} {what}" for what, count in counts.items()))
    return has_passed


def _seeds(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh imports", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=_seeds, default=[range(1, 21)], metavar="SEED | FIRST-LAST")
    parser.add_argument("--only", choices=SUITES, action="append", help="run only this suite (default: all)")
    parser.add_argument("--print", action="store_true", help="print the configurations and run nothing")
    runs.add_jobs_option(parser)
    arguments = parser.parse_args()
    seeds, suites = [seed for some in arguments.seeds for seed in some], arguments.only or SUITES
    if arguments.print:
        for name, case in (item for suite in suites for item in _cases(suite, seeds).items()):
            print(*(f"==> {name}: {file} <==\n{text}" for file, text in case.files.items()), sep="\n")
        return 0
    # Each case runs in a folder of its own.
    os.environ["TIDEGATE"] = os.path.abspath(shutil.which(os.environ["TIDEGATE"]) or os.environ["TIDEGATE"])
    batches = [seeds[start : start + BATCH] for start in range(0, len(seeds), BATCH)]
    plan = [(suite, batch) for suite in suites for batch in (batches[:1] if suite == "emqx" else batches)]
    return runs.run_all(lambda number, root: _run_suite(*plan[number], root), range(len(plan)), arguments.jobs, 30 * BATCH)


if __name__ == "__main__":
    sys.exit(main())
