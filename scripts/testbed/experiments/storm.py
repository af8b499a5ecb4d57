"""Measures reconnect storms on a cluster, compared with three independent HAProxy instances. Figures come from the brokers and clients.

`--budget N` shows the connections per second that reach the brokers with and without `admission`. `--level` shows how evenly the brokers
are loaded afterwards. `--over tls` or `--over websocket` shows the same for these transports. Their clients run in one Python process, so
the times include its overhead.
"""

import argparse
import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator

from ..crowd import Crowd
from ..mqtt import Version
from ..stream import TLS_CONTEXT, WS_PATH, Target, Transport
from .load_site import LoadSite, Series, Setup, running

INSTANCES, BROKERS = 3, 4
# Milliseconds from CONNECT to CONNACK, by broker.
LATENCIES = ((50, 50, 50), (10, 50, 200))
OVER = {"tls": Transport.TLS, "websocket": Transport.WS}


def most_in_a_second(series: Series) -> int:
    """Returns the most new clients that all brokers together received in one second. No client disconnects during the run."""
    totals = {at: sum(row.values()) for at, row in series.items()}
    return max(total - totals[at - 1000] for at, total in totals.items() if at - 1000 in totals)


async def storm(kind: str, clients: int, pool: str) -> dict[str, int]:
    async with running(Setup(kind, INSTANCES, BROKERS, clients, pool)) as site:
        result = site.clients.open(clients, 0)
        await asyncio.sleep(1.2)
        return result | {"peak": most_in_a_second(site.series())}


async def within_budget(clients: int, budget: int) -> bool:
    admission = f'admission = {{ connects_per_second = {budget}, max_wait = "30s" }}'
    ideal = clients / budget
    print(f"{clients} clients at once, {INSTANCES} instances, {BROKERS} brokers; {budget}/s would take {ideal:.1f} s\n")
    print("| | brokers' worst second | all are in after | failed |\n|---|---|---|---|")
    rows = (("admission", "tidegate", admission), ("without", "tidegate", ""), ("HAProxy", "haproxy", ""))
    met = False
    for name, kind, pool in rows:
        found = await storm(kind, clients, pool)
        print(f"| {name} | {found['peak']} | {found['ms'] / 1000:.1f} s | {found['failed']} |")
        if name == "admission":
            met = found["peak"] <= 1.1 * budget and found["ms"] <= 1300 * ideal and found["failed"] == 0
    print(f"\nasked: 1.1 times the budget in the worst second, 1.3 times {ideal:.1f} s, nobody failed: {'met' if met else 'missed'}")
    return met


@contextlib.asynccontextmanager
async def burst(site: LoadSite, clients: int, transport: Transport) -> AsyncIterator[tuple[int, int]]:
    """Connects all clients at once, and closes them afterwards. Yields how many were accepted, and the p99 of their waits in ms."""
    if transport == Transport.TCP:
        result = site.clients.open(clients, 0)
        yield result["ok"], result["p99_us"] // 1000
        site.clients.all(f"close {clients}")
        return
    tls, ws_path = TLS_CONTEXT if transport.has_tls else None, WS_PATH if transport.is_websocket else None
    targets = [Target(host, transport.value, tls, ws_path=ws_path) for host in site.tier.hosts]
    crowd = Crowd(*targets, version=Version.V3_1_1, timeout_s=30)
    # A single `join` would limit how many connect at a time.
    await asyncio.gather(*(crowd.join(1) for _ in range(clients)))
    waits_s = sorted(crowd.waits_s)
    yield len(waits_s), round(1000 * waits_s[len(waits_s) * 99 // 100])
    await crowd.leave()


async def level(setup: Setup, latencies: tuple[int, ...], rounds: int) -> bool:
    """Prints one row. Returns whether each burst has left a spread of 1 % at most, and nobody has failed."""
    spreads, waits, failed = [], [], 0
    async with running(setup) as site:
        for endpoint, latency in enumerate(latencies):
            site.order_broker(endpoint, f"delay {latency}")
        for _ in range(rounds):
            async with burst(site, setup.connections, setup.transport) as (accepted, wait_ms):
                counts = await site.settle(accepted)
            spreads.append(100 * (max(counts) - min(counts)) * len(counts) / sum(counts))
            waits.append(wait_ms)
            failed += setup.connections - accepted
            await site.settle(0)
            await asyncio.sleep(1)
    spreads.sort()
    waits.sort()
    figures = f"{spreads[rounds // 2]:.1f}, {spreads[-1]:.1f} | {waits[rounds // 2]}, {waits[-1]} ms | {failed}"
    print(f"| {', '.join(map(str, latencies))} ms | {setup.kind} | {figures} |")
    return spreads[-1] <= 1 and failed == 0


async def leaves_them_level(clients: int, rounds: int, transport: Transport) -> bool:
    print(f"{clients} clients over {transport.name} at once, {INSTANCES} instances, {rounds} bursts\n")
    print("| brokers' CONNACK after | balancer | spread, % of the mean: median, worst | a client's p99: median, worst | failed |")
    print("|---|---|---|---|---|")
    met = True
    for latencies in LATENCIES if transport == Transport.TCP else LATENCIES[:1]:
        met &= await level(Setup("tidegate", INSTANCES, len(latencies), clients, transport=transport), latencies, rounds)
        if not transport.is_websocket:
            await level(Setup("haproxy", INSTANCES, len(latencies), clients, transport=transport), latencies, rounds)
    print(f"\nasked: at most 1 % in every burst, nobody failed: {'met' if met else 'missed'}")
    return met


async def main() -> int:
    parser = argparse.ArgumentParser(
        prog="scripts/testbed.sh storm", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--clients", type=int, default=4000)
    parser.add_argument("--budget", type=int, default=600, help="new connections per second over the tier")
    parser.add_argument("--level", action="store_true", help="measure how even the brokers are")
    parser.add_argument("--rounds", type=int, default=20, help="bursts for --level")
    parser.add_argument("--over", choices=sorted(OVER), help="with --level: how the clients come, instead of plain TCP")
    args = parser.parse_args()
    if args.level or args.over:
        return int(not await leaves_them_level(args.clients, args.rounds, OVER.get(args.over, Transport.TCP)))
    return int(not await within_budget(args.clients, args.budget))


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
