"""Measures reconnect storms on a cluster, compared with three independent HAProxy instances. Figures come from the brokers and clients.

`--budget N` shows the connections per second that reach the brokers with and without `admission`. `--level` shows how evenly the brokers
are loaded afterwards. `--over tls` or `--over websocket` shows the same for these transports. Their clients run in one Python process, so
the times include its overhead.
"""

import argparse
import json
import pathlib
import subprocess
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent))
from experiment.tier import CERTIFICATE, Tier, make_certificate

CLIENTS = pathlib.Path(__file__).parent / "acceptance" / "clients.py"

INSTANCES, BROKERS = 3, 4

# Milliseconds from CONNECT to CONNACK, by broker.
LATENCIES = ((50, 50, 50), (10, 50, 200))

# For each transport: the listener settings, the options for clients.py, and the balancers to measure.
OVER = {
    "tls": (
        f'protocol = "mqtt"\ntls = {{ cert = "{CERTIFICATE}", key = "{CERTIFICATE}" }}',
        ["--ca", CERTIFICATE],
        ("tidegate", "haproxy"),
    ),
    "websocket": ('protocol = "mqtt-ws"', ["--ws", "/mqtt"], ("tidegate",)),
}


def most_in_a_second(series: dict[int, dict[str, int]]) -> int:
    """Returns the most new clients that all brokers together received in one second. No client disconnects during the run."""
    totals = {at: sum(row.values()) for at, row in series.items()}
    return max(total - totals[at - 1000] for at, total in totals.items() if at - 1000 in totals)


def storm(kind: str, clients: int, pool: str = "") -> dict[str, int]:
    with Tier(INSTANCES, BROKERS, kind=kind, connections=clients, pool=pool) as tier:
        tier.clients.targets(tier.addresses())
        answer = tier.clients.open(clients, 0)
        time.sleep(1.2)
        return answer | {"peak": most_in_a_second(tier.series())}


def within_budget(clients: int, budget: int) -> bool:
    admission = f'admission = {{ connects_per_second = {budget}, max_wait = "30s" }}'
    ideal = clients / budget
    print(f"{clients} clients at once, {INSTANCES} instances, {BROKERS} brokers; {budget}/s would take {ideal:.1f} s\n")
    print("| | brokers' worst second | all are in after | failed |\n|---|---|---|---|")
    rows = (("admission", "tidegate", admission), ("without", "tidegate", ""), ("HAProxy", "haproxy", ""))
    met = False
    for name, kind, pool in rows:
        found = storm(kind, clients, pool)
        print(f"| {name} | {found['peak']} | {found['ms'] / 1000:.1f} s | {found['failed']} |", flush=True)
        if name == "admission":
            met = found["peak"] <= 1.1 * budget and found["ms"] <= 1300 * ideal and found["failed"] == 0
    print(f"\nasked: 1.1 times the budget in the worst second, 1.3 times {ideal:.1f} s, nobody failed: {'met' if met else 'missed'}")
    return met


def level(kind: str, clients: int, latencies: tuple[int, ...], rounds: int) -> tuple[list[float], list[int], int]:
    """Returns the spread of each burst in per cent of the mean, the clients' p99 of each burst in ms, and the number of failures."""
    spreads, waits, failed = [], [], 0
    with Tier(INSTANCES, len(latencies), kind=kind, connections=clients) as tier:
        for endpoint, latency in zip(tier.endpoints, latencies, strict=True):
            tier.broker(f"delay {latency}", endpoint)
        tier.clients.targets(tier.addresses())
        for _ in range(rounds):
            answer = tier.clients.open(clients, 0)
            counts = tier.settle(answer["ok"])
            spreads.append(100 * (max(counts) - min(counts)) * len(counts) / sum(counts))
            waits.append(answer["p99_us"] // 1000)
            failed += answer["failed"]
            tier.clients.all(f"close {clients}")
            tier.settle(0)
            time.sleep(1)
    return spreads, waits, failed


def level_over(over: str, kind: str, clients: int, rounds: int) -> tuple[list[float], list[int], int]:
    """Like `level`, over the given transport and with brokers that reply after 50 ms."""
    spreads, waits, failed = [], [], 0
    listener, options, _ = OVER[over]
    with Tier(INSTANCES, 3, kind=kind, connections=clients, listener=listener) as tier:
        for endpoint in tier.endpoints:
            tier.broker("delay 50", endpoint)
        for _ in range(rounds):
            targets = [word for address in tier.addresses() for word in ("--target", address)]
            command = [
                sys.executable,
                str(CLIENTS),
                "idle",
                *targets,
                *options,
                "--count",
                str(clients),
                "--parallel",
                str(clients),
                "--timeout",
                "30",
            ]
            with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
                assert process.stdout
                answer = json.loads(process.stdout.readline().removeprefix("ready"))
                counts = tier.settle(answer["open"])
                spreads.append(100 * (max(counts) - min(counts)) * len(counts) / sum(counts))
                waits.append(round(answer["p99_ms"]))
                failed += answer["failed"]
                process.terminate()
                process.communicate()
            tier.settle(0)
            time.sleep(1)
    return spreads, waits, failed


def leaves_them_level_over(over: str, clients: int, rounds: int) -> bool:
    print(f"{clients} clients over {over} at once, {INSTANCES} instances, 3 brokers that answer after 50 ms, {rounds} bursts\n")
    print("| balancer | spread, % of the mean: median, worst | a client's p99: median, worst | failed |\n|---|---|---|---|")
    met = True
    for kind in OVER[over][2]:
        spreads, waits, failed = level_over(over, kind, clients, rounds)
        spreads.sort()
        waits.sort()
        spread = f"{spreads[rounds // 2]:.1f}, {spreads[-1]:.1f}"
        print(f"| {kind} | {spread} | {waits[rounds // 2]}, {waits[-1]} ms | {failed} |", flush=True)
        met &= kind == "haproxy" or (spreads[-1] <= 1 and failed == 0)
    print(f"\nasked: at most 1 % in every burst, nobody failed: {'met' if met else 'missed'}")
    return met


def leaves_them_level(clients: int, rounds: int) -> bool:
    print(f"{clients} clients at once, {INSTANCES} instances, {rounds} bursts\n")
    print(
        "| brokers' CONNACK after | balancer | spread, % of the mean: median, worst | a client's p99: median, worst | failed |\n|---|---|---|---|---|"
    )
    met = True
    for latencies in LATENCIES:
        for kind in ("tidegate", "haproxy"):
            spreads, waits, failed = level(kind, clients, latencies, rounds)
            spreads.sort()
            waits.sort()
            name = ", ".join(map(str, latencies)) + " ms"
            spread = f"{spreads[rounds // 2]:.1f}, {spreads[-1]:.1f}"
            print(f"| {name} | {kind} | {spread} | {waits[rounds // 2]}, {waits[-1]} ms | {failed} |", flush=True)
            met &= kind == "haproxy" or (spreads[-1] <= 1 and failed == 0)
    print(f"\nasked: at most 1 % in every burst, nobody failed: {'met' if met else 'missed'}")
    return met


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--clients", type=int, default=4000)
    parser.add_argument("--budget", type=int, default=600, help="new connections per second over the tier")
    parser.add_argument("--level", action="store_true", help="measure how even the brokers are")
    parser.add_argument("--rounds", type=int, default=20, help="bursts for --level")
    parser.add_argument("--over", choices=sorted(OVER), help="with --level: how the clients come, instead of plain TCP")
    args = parser.parse_args()
    if args.over:
        make_certificate()
        met = leaves_them_level_over(args.over, args.clients, args.rounds)
    elif args.level:
        met = leaves_them_level(args.clients, args.rounds)
    else:
        met = within_budget(args.clients, args.budget)
    return int(not met)


if __name__ == "__main__":
    sys.exit(main())
