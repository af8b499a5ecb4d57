"""Runs each case in its own proxy, converts it, runs the results in tidegate, and compares what happens to the same clients.

The result of `import` runs on the old host, and that of `init --from` on a new one. Neither may serve a client that the original refuses.
Without a TODO, each must serve the same clients on every port that it does not name as left out, also after the address lists have changed.
The TODO that names legacy_pool excuses only the clients that have nothing but CBC.
"""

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
from dataclasses import dataclass
from pathlib import Path

from .. import runs
from ..machine import packaged
from ..process import SETUP_TIMEOUT_S, Process, SetupError
from . import emqx, haproxy, hosts, nginx, pki, results
from .brokers import Brokers
from .case import NEW_PUBLIC, OLD_INNER, OLD_PUBLIC, Case, Dice
from .probes import ONLY_CBC, Outcome, Probe, Prober, first_probes, variations
from .results import Result

SUITES = ("haproxy", "nginx", "emqx")

# Seeds in one run. Runs can be side by side, and HAProxy lets some clients wait for its inspect delay, so many --jobs help.
BATCH = 100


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


def _listens(host: str, port: int) -> bool:
    """Connects from an address that no probe has, because the connection counts towards its limits."""
    try:
        socket.create_connection((host, port), SETUP_TIMEOUT_S, ("10.77.200.1", 0)).close()
    except ConnectionRefusedError:
        return False
    except ConnectionResetError:
        # A rule has refused it already.
        pass
    return True


@contextlib.contextmanager
def _running(log: Path, host: str, ports: list[int], *command: str) -> Iterator[None]:
    process = Process(log, *command)
    try:
        deadline = time.monotonic() + SETUP_TIMEOUT_S
        while not all(_listens(host, port) for port in ports):
            has_ended = os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            if has_ended or time.monotonic() > deadline:
                raise SetupError(f"does not start: {log.read_text()[-600:]}")
            time.sleep(0.02)
        yield
    finally:
        process.kill()


@dataclass
class _Original:
    """What has happened to the clients of the original."""

    outcomes: dict[Probe, Outcome]
    # The same at the public address, if the tier moves there from the inner network.
    public: dict[Probe, Outcome]


def _probe_original(case: Case, folder: Path, prober: Prober) -> _Original:
    command = ["haproxy", "-db", "-f", case.source]
    if case.source == "nginx.conf":
        command = ["nginx", "-p", str(folder), "-e", "stderr", "-c", str(folder / case.source), "-g", _nginx_settings()]
    variables = [f"{variable}={value}" for variable, value in case.environment.items()]
    outcomes: dict[Probe, Outcome] = {}
    with _running(folder / "original.log", case.address, [port.number for port in case.ports], "env", *variables, *command):
        for port in case.ports:
            first = {probe: prober.run(probe, case.address) for probe in first_probes(port)}
            good = max(first, key=lambda probe: first[probe].served)
            outcomes |= first | {probe: prober.run(probe, case.address) for probe in variations(good, port, Dice(port.number))}
        is_exposed = (case.host, case.tier) == (OLD_INNER, NEW_PUBLIC)
        return _Original(outcomes, {probe: prober.run(probe, OLD_PUBLIC) for probe in outcomes if is_exposed})


def _probe_result(result: Result, theirs: dict[Probe, Outcome], folder: Path, prober: Prober) -> dict[Probe, Outcome]:
    """Leaves a port at the first client that waits in vain, because all would wait for brokers that the host cannot reach."""
    ports = [port for _, port in result.binds]
    command = [*result.host, os.environ["TIDEGATE"], "run", "-c", result.file]
    ours: dict[Probe, Outcome] = {}
    stalled: set[int] = set()
    with _running(folder / f"{result.command}.log", result.address, ports, *command) if result.can_start else contextlib.nullcontext():
        for probe, outcome in theirs.items():
            if probe.port not in stalled:
                ours[probe] = prober.run(probe, result.address)
                if prober.has_timed_out and outcome.served:
                    stalled.add(probe.port)
    return ours


def _differences(result: Result, original: _Original, folder: Path, prober: Prober) -> dict[str, list[str]]:
    """Returns the failures by their kind."""
    theirs = original.outcomes
    ours = _probe_result(result, theirs, folder, prober)
    public = original.public if result.address == NEW_PUBLIC else {}
    describe = lambda probe, theirs: f"{probe}: original {theirs[probe]}, tidegate {ours[probe]}"
    promised = [probe for probe in ours if not result.has_todo and probe.port not in result.left_out]
    if result.warns_of_old_devices:
        promised = [probe for probe in promised if probe.tls != ONLY_CBC]
    return {
        "served wrongly": [describe(probe, theirs) for probe in ours if ours[probe].served > theirs[probe].served],
        "opened to the public": [describe(probe, public) for probe in ours if public and ours[probe].served > public[probe].served],
        "different without a TODO": [describe(probe, theirs) for probe in promised if ours[probe] != theirs[probe]],
    }


def _compare(case: Case, folder: Path, prober: Prober, new_host: list[str], counts: Counter[str]) -> list[str]:
    """Runs in `folder`, which has the files of the case. Returns the failures."""
    original = _probe_original(case, folder, prober)
    counts.update({"probes": len(original.outcomes), "served by the original": sum(bool(one.served) for one in original.outcomes.values())})
    imported = results.imported(case)
    converted = [imported] if imported.is_refused else [imported, results.initialised(case, new_host)]
    counts["refused"] += imported.is_refused
    failures: dict[str, list[str]] = {}
    for result in converted:
        found = _differences(result, original, folder, prober) | {"with a port that is not named": results.unnamed_ports(case, result)}
        if result.command == "init":
            found["without the gain"] = results.lost_gains(result)
        failures |= {f"{kind} ({result.command})": texts for kind, texts in found.items()}
    promising = [result for result in converted if not result.has_todo and not result.is_refused]
    counts.update(f"without a TODO ({result.command})" for result in promising)
    changes = {file: text for file, text in case.changes.items() if not imported.has_copied(file)}
    if changes and promising:
        counts["with a changed list"] += 1
        for file, text in changes.items():
            (folder / file).write_text(text)
        original = _probe_original(case, folder, prober)
        for result in promising:
            found = _differences(result, original, folder, prober)
            failures[f"different after a list has changed ({result.command})"] = found["different without a TODO"]
    counts.update(kind for kind, texts in failures.items() if texts)
    return [f"{kind}: {texts[0]}" for kind, texts in failures.items() if texts]


def _cases(suite: str, seeds: list[int]) -> dict[str, Case]:
    if suite == "emqx":
        return emqx.cases()
    generate = haproxy.generate if suite == "haproxy" else nginx.generate
    return {f"{suite} {seed}": generate(seed) for seed in seeds}


async def _run_suite(suite: str, seeds: list[int], root: Path) -> bool:
    async with hosts.new_host(root) as new_host:
        return await _run_cases(suite, seeds, root, new_host)


async def _run_cases(suite: str, seeds: list[int], root: Path, new_host: list[str]) -> bool:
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
                failures = _compare(case, folder, prober, new_host, own)
            except SetupError as error:
                failures = [f"no result: {error}"]
                own["without a result"] = 1
        is_clean = own["without a TODO (import)"] and (own["without a TODO (init)"] or name == emqx.TIED_TO_HOST)
        if suite == "emqx" and not (is_clean and own["served by the original"]):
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
    print(f"{suite}: {len(cases)} configurations; " + ", ".join(f"{count:d} {what}" for what, count in sorted(counts.items())))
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
