"""Measures each row with the contenders in turn, and stores the results; see scripts/bench.sh."""

import argparse
import datetime
import hashlib
import os
import pathlib
import platform
import re
import shutil
import signal
import statistics
import subprocess
import sys
import tempfile
import time

from ..loadgen import Load
from ..process import SetupError
from . import contenders, report, scale
from .rows import Session, select


def main():
    # On SIGTERM, for example from `timeout`, exit cleanly so that the child processes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    args = arguments()
    rows = select(args.only, args.acceptance)
    if args.list:
        for row in rows:
            print(f"{row.name:28} {row.title}")
        return
    names = args.contenders.split(",") if args.contenders else default_contenders()
    if args.publish:
        report.publish(args.out, pathlib.Path(__file__).resolve().parents[3])
        return
    if args.quick:
        # A smoke test: the figures are not meaningful.
        args.rounds, args.seconds, args.warmup, args.crowd = 1, 1.0, 0.5, 1000
    if args.scale:
        scale.run(args)
        return
    if len(contenders.CORES) < 2:
        print("one core for the load and what is measured: only counts mean something", file=sys.stderr)
    folder = pathlib.Path(tempfile.mkdtemp(prefix="tidegate-bench-"))
    folder.chmod(0o755)
    contenders.make_secrets(folder)
    contenders.make_denied(folder)
    servers = contenders.endpoints(3)
    load = Load(servers, contenders.LOAD_CORE)
    peers = contenders.start_peers(folder, servers) if any(name.startswith("tidegate") for name in names) else []
    results = report.load(args.out)
    failures = 0
    try:
        for row in rows:
            began = time.monotonic()
            measured, problems = measure(row, names, args, load, folder, servers)
            failures += len(problems)
            results["rows"][row.name] = {
                "title": row.title,
                "contenders": measured,
                "problems": problems,
                "rounds": args.rounds,
                "seconds": args.seconds,
                "binaries": {name: fingerprint(name) for name in names},
                "taken": datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"),
            }
            results["host"] = host()
            report.save(args.out, results)
            print(report.row_text(row, results["rows"][row.name]) + f"({time.monotonic() - began:.0f} s)\n", flush=True)
    finally:
        for peer in peers:
            peer.process.kill()
        load.end()
    shutil.rmtree(folder)
    print(report.acceptance(results, {row.name for row in rows}))
    print(f"written to {args.out}: results.json, table.md")
    if failures:
        raise SystemExit(f"{failures} measurements failed")
    missed = report.missed(results, {row.name for row in rows})
    if args.check and missed:
        raise SystemExit(f"missed: {', '.join(missed)}")


def arguments():
    parser = argparse.ArgumentParser(prog="scripts/bench.sh", description="CPU and memory beside HAProxy and NGINX")
    parser.add_argument("--only", action="append", metavar="NAME", help="rows by name, * and ? are allowed")
    parser.add_argument("--acceptance", action="store_true", help="the rows with a target")
    parser.add_argument("--list", action="store_true", help="names the rows")
    parser.add_argument(
        "--contenders", help="by default direct,haproxy,nginx,tidegate, and tidegate-b with TIDEGATE_B; tidegate-alone has no tier"
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=3.0, help="of one measurement, after the warm-up")
    parser.add_argument("--warmup", type=float, default=1.0)
    parser.add_argument("--crowd", type=int, default=5000, help="idle connections")
    parser.add_argument("--quick", action="store_true", help="one round of a second")
    parser.add_argument("--scale", action="store_true", help="instead: how cost grows")
    parser.add_argument("--publish", action="store_true", help="instead: writes the results into docs/performance.md and README.md")
    parser.add_argument("--check", action="store_true", help="fail when a target of a measured row is missed")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path("target/bench"))
    return parser.parse_args()


def default_contenders():
    return ["direct", "haproxy", "nginx", "tidegate"] + (["tidegate-b"] if os.environ.get("TIDEGATE_B") else [])


def measure(row, names, args, load, folder, servers):
    """Returns the medians of the rounds by contender and figure, and the failures."""
    taken = {name: [] for name in names if name.startswith(row.only) and (name != "direct" or row.direct)}
    problems = []
    for number in range(args.rounds):
        for name, results in taken.items():
            try:
                results.append(once(row, name, args, load, folder, servers))
            except (RuntimeError, SetupError, OSError) as error:
                # Keep a placeholder, because ratios compare results of the same round.
                results.append(None)
                problems.append(f"round {number + 1}, {name}: {error}")
                print(f"{row.name}: {problems[-1]}", file=sys.stderr, flush=True)
    medians = {}
    for name, rounds in taken.items():
        good = [one for one in rounds if one]
        if good:
            medians[name] = {figure: statistics.median(one[figure] for one in good) for figure in good[0]}
            medians[name]["rounds"] = rounds
    return medians, problems


def once(row, name, args, load, folder, servers):
    if row.listeners == "edge":
        contenders.make_edge_secrets(folder)
        brokers = contenders.SealedBrokers(folder, servers)
        # After one failed connect, NGINX treats a broker as down for ten seconds.
        brokers.wait()
    contender = contenders.start(name, folder, servers, row)
    try:
        contender.wait()
        return row.run(Session(load, contender, args.seconds, args.warmup, args.crowd))
    finally:
        contender.stop()
        if row.listeners == "edge":
            brokers.stop()


def fingerprint(name):
    path = {
        "haproxy": shutil.which("haproxy"),
        "nginx": shutil.which("nginx"),
        "tidegate": os.environ["TIDEGATE"],
        "tidegate-alone": os.environ["TIDEGATE"],
        "tidegate-b": os.environ.get("TIDEGATE_B"),
    }.get(name)
    return hashlib.sha256(pathlib.Path(path).read_bytes()).hexdigest()[:12] if path else ""


def host():
    lines = pathlib.Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    model = [line.split(":")[1].strip() for line in lines if line.startswith("model name")]
    control = pathlib.Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    versions = {"HAProxy": version("haproxy"), "NGINX": version("nginx")}
    cpu = model[0] if model else ""
    return {"cpu": cpu, "kernel": platform.release(), "cores": len(model), "congestion": control, "versions": versions}


def version(program):
    answer = subprocess.run([program, "-v"], capture_output=True, text=True, check=True)
    return re.search(r"[\d.]+", answer.stdout + answer.stderr)[0]


if __name__ == "__main__":
    main()
