"""The runs of `scripts/testbed.sh fairness`. --help prints the docstring of each run. All counts come from the brokers."""

import argparse
import asyncio
import contextlib
import pathlib
import sys
import time
from collections.abc import AsyncIterator

from .. import firewall
from ..machine import skip
from ..process import SETUP_TIMEOUT_S, SetupError, until, until_ready
from ..runs import has_own_namespace
from . import plot
from .load_site import LoadSite, Setup, running

# Seconds to keep recording after a run, so that its chart shows the final state.
TAIL = 0.5


class Table:
    """The figure, bound and verdict of each check. Rows are printed as they are added, and again at the end."""

    def __init__(self, out):
        self.rows, self.failed, self.out = [], 0, out

    def add(self, run, kind, size, what, figure, bound=None):
        """`bound` is the largest figure that passes. Figures without a bound, or of a kind other than tidegate, are only for comparison."""
        verdict = ""
        if bound is not None and kind == "tidegate":
            verdict = "ok" if figure <= bound else "FAIL"
            self.failed += verdict == "FAIL"
        row = (str(run), kind, size, what, f"{figure:.4g}", "" if bound is None else f"<= {bound:.4g}", verdict)
        self.rows.append(row)
        print("  ".join(row), flush=True)

    def show(self):
        head = ("run", "who", "size", "what", "figure", "bound", "")
        widths = [max(len(row[column]) for row in [head, *self.rows]) for column in range(len(head))]
        lines = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip() for row in [head, *self.rows]]
        text = "\n".join(lines) + "\n"
        (self.out / "fairness.txt").write_text(text, encoding="utf-8")
        print("\n" + text)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def distance(counts):
    return max(counts) - min(counts)


def spread(counts):
    """(max - min) / mean."""
    total = sum(counts)
    return distance(counts) * len(counts) / total if total else 0.0


def peak(counts):
    """max / mean."""
    total = sum(counts)
    return max(counts) * len(counts) / total if total else 1.0


def window(series, start, end, endpoints=None):
    """Returns the counts of these endpoints for each sample between `start` and `end`."""
    return [
        [count for endpoint, count in sorted(row.items()) if endpoints is None or endpoint in endpoints]
        for at, row in series.items()
        if start <= at <= end
    ]


class Runs:
    """The runs, and what they share: sizes, the table and the charts."""

    def __init__(self, args, table):
        self.quick, self.table, self.out = args.quick, table, args.out
        self.kinds = ["tidegate"] + ["local"] * args.local + ["haproxy"] * args.haproxy
        self.repeats = 3 if args.quick else 20

    def scaled(self, full, quick):
        return quick if self.quick else full

    async def compare(self, run, title, one):
        """Repeats a run for each kind of balancer, and draws the results side by side in one chart."""
        panels = []
        for kind in self.kinds:
            panels.append((kind, await one(kind)))
        plot.draw(self.out / f"fairness-{run}.svg", title, panels)

    # -- the runs of the table

    async def exact(self):
        """1: thirty connections over 3 instances and 3 endpoints put ten on each endpoint."""
        modes = [("at once", 0, "cycle"), ("10 ms apart", 100, "cycle"), ("random, 10 ms apart", 100, "random")]
        if not self.quick:
            modes.insert(2, ("100 ms apart", 10, "cycle"))
        for kind in self.kinds:
            async with running(Setup(kind, 3, 3)) as site:
                for name, rate, choose in modes:
                    site.clients.all(f"choose {choose}")
                    uneven = sum([distance(await self.thirty(site, rate)) > 0 for _ in range(self.repeats)])
                    bound = self.repeats // 20 if choose == "random" else 0
                    if self.quick and choose == "random":
                        bound = 1
                    self.table.add(1, kind, "3x3, 30", f"uneven of {self.repeats}, {name}", uneven, bound)
                site.clients.targets(site.addresses([0]))
                worst = max([distance(await self.thirty(site, 0)) for _ in range(self.repeats)])
                self.table.add(1, kind, "1x3, 30", "max-min, one instance has all clients", worst, 1)

    async def thirty(self, site, rate):
        site.clients.open(30, rate)
        counts = await site.settle(30)
        site.clients.all("close 30")
        await site.settle(0)
        if site.instances:
            await site.tier.until_all("it knows that all is closed", "pools/brokers", lambda pool: pool["cluster_connections"] == 0)
        return counts

    async def ramp(self):
        """2: a ramp-up over 5 instances and 10 endpoints."""
        count, rate = self.scaled(40000, 3000), self.scaled(4000, 1500)

        async def one(kind):
            async with filled(kind, count, rate) as (site, ramp):
                counts, took = await site.settle(ramp["ok"]), ramp["ms"] / 1000
                size = f"5x10, {count // 1000}k in {took:.1f} s"
                self.table.add(2, kind, size, "max-min at the end", distance(counts), 10)
                self.table.add(2, kind, size, "max/mean at the end", peak(counts), max(1.001, 1 + 3 * 10 / count))
                self.table.add(2, kind, size, "p99 of a connect, ms", ramp["p99_us"] / 1000)
                await asyncio.sleep(TAIL)
                return site.series()

        await self.compare(2, f"{count} connections, 5 instances, 10 endpoints", one)

    async def churn(self):
        """3: steady churn."""
        count, rate, seconds = self.scaled(30000, 2000), self.scaled(500, 300), self.scaled(20, 5)

        async def one(kind):
            async with filled(kind, count, self.scaled(4000, 1500)) as (site, _):
                start = now_ms()
                result = site.clients.churn(rate, seconds)
                rows = window(site.series(), start + 1000, now_ms())
                mean = sum(map(distance, rows)) / len(rows)
                size = f"5x10, {count // 1000}k, {rate}/s"
                self.table.add(3, kind, size, "mean max-min", mean, 8)
                self.table.add(3, kind, size, "failed connects", result["failed"], 0)
                return site.series(start)

        await self.compare(3, f"churn {rate}/s at {count} connections", one)

    async def endpoint_killed(self):
        """4: an endpoint dies, and its clients reconnect within 1 to 5 s."""
        count = self.scaled(20000, 2000)

        async def one(kind):
            async with filled(kind, count, self.scaled(4000, 1500)) as (site, _):
                rest = set(site.endpoints) - {site.endpoints[3]}
                site.clients.all("reconnect 1000 5000")
                start = now_ms()
                site.order_broker(3, "close")
                await all_are_back(site, count)
                await asyncio.sleep(TAIL)
                series = site.series()
                rows = window(series, start, now_ms(), rest)
                # In a small run, three connections are already more than 0.3 %.
                bound = max(1.003, 1 + 4 * 9 / count)
                self.table.add(4, kind, f"5x10, {count // 1000}k", "survivors' max/mean, worst", max(map(peak, rows)), bound)
                return site.series(start - 1000)

        await self.compare(4, "an endpoint is killed, its clients come back in 1 to 5 s", one)

    async def instance_killed(self):
        """5: an instance dies, and its clients move to the others."""
        count = self.scaled(20000, 2000)

        async def one(kind):
            async with filled(kind, count, self.scaled(4000, 1500)) as (site, _):
                site.clients.all("reconnect 1000 5000")
                site.clients.targets(site.addresses(range(4)))
                start = now_ms()
                site.tier.kill(4)
                await all_are_back(site, count)
                await asyncio.sleep(TAIL)
                series = site.series()
                worst = max(map(spread, window(series, start, now_ms())))
                bound = max(0.01, 12 * 10 / count)
                self.table.add(5, kind, f"5x10, {count // 1000}k", "spread, worst, instance killed", worst, bound)
                return site.series(start - 1000)

        await self.compare(5, "an instance is killed, its clients come back in 1 to 5 s", one)

    async def partition(self):
        """5: the cluster splits in two and heals, under churn."""
        count, rate, seconds = self.scaled(20000, 2000), self.scaled(500, 300), self.scaled(6, 3)
        async with filled("tidegate", count, self.scaled(4000, 1500)) as (site, _):
            start = now_ms()
            site.clients.start_churn(rate, 2.5 * seconds)
            left, right = site.tier.hosts[:2], site.tier.hosts[2:]
            async with firewall.filtering(firewall.cut_gossip(left, right), firewall.cut_gossip(right, left)):
                await until_members(site, 2, 2, 3, 3, 3)
                await asyncio.sleep(seconds)
            healed = time.monotonic()
            await until_members(site, 5, 5, 5, 5, 5)
            took = time.monotonic() - healed
            result = site.clients.result()
            series = site.series()
            rows = window(series, start, now_ms())
            size = f"5x10, {count // 1000}k, {rate}/s"
            self.table.add(5, "tidegate", size, "spread, worst, partition 2|3", max(map(spread, rows)), max(0.01, 12 * 10 / count))
            self.table.add(5, "tidegate", size, "failed connects, partition", result["failed"], 0)
            self.table.add(5, "tidegate", size, "healed after, s", took, 1)
            plot.draw(self.out / "fairness-5-partition.svg", "the tier in two halves, and one again", [("tidegate", series)])

    async def scale_out(self):
        """6: an instance and an endpoint join together; the new instance gets 80 % of the new clients."""
        count, rate = self.scaled(20000, 2000), self.scaled(3000, 600)
        more = count * 2 // 5

        async def one(kind):
            async with running(Setup(kind, 5, 10, count + more, has_late_instance=True, has_late_endpoint=True)) as site:
                await site.settle(site.clients.open(count, rate)["ok"])
                start = now_ms()
                await site.tier.start(4)
                site.order_broker(9, "open")
                await site.tier.sees(10)
                site.clients.targets([*site.addresses(range(4)), site.addresses([4])[0] + "*16"])
                site.clients.open(more, rate)
                counts = await site.settle(site.clients.connected())
                size = f"5x10, {count // 1000}k + {more / 1000:g}k"
                bound = max(0.005, 3 * 10 / (count + more))
                self.table.add(6, kind, size, "spread at the end", spread(counts), bound)
                await asyncio.sleep(TAIL)
                return site.series(start - 1000)

        await self.compare(6, "an instance and an endpoint join", one)

    async def join_cap(self):
        """7: an endpoint joins during a reconnect storm. It lacks less than a second of its cap, beyond which the cap gives way."""
        count, rate, cap = self.scaled(7000, 2000), self.scaled(3000, 900), self.scaled(1000, 300)

        async def one(kind):
            pool = f"join_rate = {cap}"
            async with filled(kind, count, rate, pool=pool, has_late_endpoint=True) as (site, _):
                start = now_ms()
                site.clients.start_churn(rate, self.scaled(6, 3))
                site.order_broker(9, "open")
                result = site.clients.result()
                series = site.series(start)
                newcomer = [(at, row[site.endpoints[9]]) for at, row in series.items()]
                # Churn closes connections in proportion to those that an endpoint has, so a new one loses few.
                gains = [(b - a) * 2 for (_, a), (_, b) in zip(newcomer, newcomer[10:])]
                size = f"5x10, {count // 1000}k, storm {rate}/s"
                self.table.add(7, kind, size, f"newcomer's connections/s in 0.5 s, cap {cap}", max(gains), cap * 1.3)
                self.table.add(7, kind, size, "failed connects", result["failed"], 0)
                return series

        await self.compare(7, "an endpoint joins under a storm", one)

    async def slow(self):
        """8: an endpoint accepts connections but never replies."""
        count, rate, seconds = self.scaled(6000, 1000), self.scaled(500, 200), self.scaled(30, 8)

        async def one(kind):
            async with filled(kind, count, self.scaled(3000, 1000), pool='connack_timeout = "1s"') as (site, _):
                ill, start = site.endpoints[3], now_ms()
                site.order_broker(3, "hang")
                result = site.clients.churn(rate, seconds)
                size = f"5x10, {rate}/s for {seconds} s"
                if kind != "haproxy":
                    views = [view for instance in site.instances for view in await instance.endpoints()]
                    attempts = sum(view["failures_total"] for view in views if view["address"] == ill)
                    self.table.add(8, kind, size, "failed connects to the slow one", attempts, 200)
                self.table.add(8, kind, size, "clients that failed", result["failed"], 0)
                return site.series(start - 1000)

        await self.compare(8, "an endpoint accepts and never answers", one)

    async def growth(self) -> None:
        """9: 2 instances and 2 endpoints with 200 clients grow to 3 and 3; 100 more clients use the instances in turn."""
        for kind in self.kinds:
            async with running(Setup(kind, 3, 3, has_late_instance=True, has_late_endpoint=True)) as site:
                site.clients.open(200, 100)
                await site.settle(200)
                await site.tier.start(2)
                site.order_broker(2, "open")
                await site.tier.sees(3)
                site.clients.targets(site.addresses(range(3)))
                site.clients.open(100, 10)
                counts = await site.settle(300)
                self.table.add(9, kind, "3x3, 200 + 100", f"max-min of {counts}", distance(counts), 3)


@contextlib.asynccontextmanager
async def filled(kind: str, count: int, rate: int, **more: object) -> AsyncIterator[tuple[LoadSite, dict[str, int]]]:
    """Yields 5 instances and 10 endpoints with `count` clients, and the result of their ramp-up."""
    async with running(Setup(kind, 5, 10, count, **more)) as site:
        ramp = site.clients.open(count, rate)
        if ramp["failed"]:
            print(f"note: {ramp['failed']} connects failed in the ramp")
        await site.settle(ramp["ok"])
        yield site, ramp


async def all_are_back(site: LoadSite, count: int) -> None:
    if not await until(lambda: site.clients.connected() == count, SETUP_TIMEOUT_S):
        raise SetupError("not all clients have come back")
    await site.settle(count)


async def until_members(site: LoadSite, *counts: int) -> None:
    """Waits until each instance sees its number of members."""

    async def are_seen() -> bool:
        return tuple([(await instance.get("status"))["members"] for instance in site.instances]) == counts

    await until_ready(f"the instances see {counts} members", are_seen)


RUNS = {
    "1": ["exact"],
    "2": ["ramp"],
    "3": ["churn"],
    "4": ["endpoint_killed"],
    "5": ["instance_killed", "partition"],
    "6": ["scale_out"],
    "7": ["join_cap"],
    "8": ["slow"],
    "9": ["growth"],
}


async def main():
    described = "\n".join(f"  {getattr(Runs, name).__doc__}" for names in RUNS.values() for name in names)
    parser = argparse.ArgumentParser(
        prog="scripts/testbed.sh fairness", epilog="runs:\n" + described, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="small counts")
    parser.add_argument("--local", action="store_true", help="also instances that do not talk to each other")
    parser.add_argument("--haproxy", action="store_true", help="also HAProxy with leastconn")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path("target/fairness"), help="folder of table and pictures")
    parser.add_argument("runs", nargs="*", metavar="RUN", choices=[[], *RUNS], help="numbers, default all")
    args = parser.parse_args()
    args.out.mkdir(parents=True, exist_ok=True)
    table = Table(args.out)
    runs = Runs(args, table)
    for number in args.runs or RUNS:
        for name in RUNS[number]:
            if name == "partition" and not has_own_namespace():
                skip("run 5, partition", "no right to a network namespace")
                continue
            try:
                await getattr(runs, name)()
            except SetupError as error:
                print(f"FAIL  run {number}, {name}: {error}")
                table.failed += 1
    table.show()
    return int(table.failed > 0)


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
