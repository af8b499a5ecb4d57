"""Compares tidegate with HAProxy over links with a delay: the rate of one connection, and the memory for a receiver that does not read."""

import argparse
import asyncio
import contextlib
import fnmatch
import itertools
import math
import os
import sys
import time
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from ..certificates import self_signed
from ..instance import binary
from ..process import SETUP_TIMEOUT_S, SetupError
from ..runs import Verdict, namespace_command, run_all
from .route import CERTIFICATE, End, Route, Shape, Transfer

ROUND_TRIPS_MS = (40, 200)
DIRECTIONS = {"up": End.CLIENT, "down": End.BROKER}
SECURITIES = {"plain": False, "tls": True}

# The link limits the rate at 40 ms, and Linux's largest send buffer of 4 MiB does at 200 ms. On two cores, the CPU limits neither.
MEGABITS = 200
RATIO_MIN = 0.9
# Slow start and the tuning of the receive buffer take about half of this.
WARM_UP_ROUND_TRIPS, WARM_UP_S = 20, 1.0
MEASURED_S = 5.0

# Several, because a process takes its memory in steps.
STALLED_CONNECTIONS = 10
# Enough for the kernel to enlarge a receive buffer that has no bound.
READ_BEFORE_STOP_BYTES = 10_000_000
# A process still takes memory for itself in its first second.
START_S = 1.5
# The buffers are full when no sender has made progress for so long.
STILL_S = 1.0
# Two runs of one binary differ by a few segments, which have 64 kB on loopback.
MEMORY_FACTOR, MEMORY_SLACK_BYTES = 1.15, 64_000

NAME_WIDTH = 34


@dataclass(frozen=True)
class Row:
    name: str
    shape: Shape

    def __str__(self) -> str:
        return self.name


class RateRow(Row):
    @staticmethod
    def heading() -> str:
        return _line("MB/s of one connection", ["tidegate", "haproxy", "ratio"])

    async def measure(self, folder: Path) -> bool:
        async with _routes([binary(), None], self.shape, folder) as routes:
            transfers = await asyncio.gather(*(route.transfer() for route in routes))
            await asyncio.sleep(WARM_UP_S + WARM_UP_ROUND_TRIPS * self.shape.round_trip_s)
            began, before = time.monotonic(), [each.received_bytes for each in transfers]
            await asyncio.sleep(MEASURED_S)
            seconds = time.monotonic() - began
            ours, theirs = [(each.received_bytes - earlier) / seconds / 1e6 for each, earlier in zip(transfers, before, strict=True)]
        if not theirs:
            raise SetupError("nothing has arrived behind HAProxy")
        has_passed = ours >= RATIO_MIN * theirs
        print(_line(self.name, [f"{ours:.1f}", f"{theirs:.1f}", f"{ours / theirs:.2f}"], "" if has_passed else f"WORSE: below {RATIO_MIN}"))
        return has_passed


@dataclass(frozen=True)
class MemoryRow(Row):
    read_bytes: int = 0

    @staticmethod
    def heading() -> str:
        return _line("kB a connection, sockets + process", list(_memory_contenders()))

    async def measure(self, folder: Path) -> bool:
        contenders = _memory_contenders()
        async with _routes(list(contenders.values()), self.shape, folder) as routes:
            costs = dict(zip(contenders, await asyncio.gather(*map(self._cost, routes)), strict=True))
        ours = sum(costs["tidegate"])
        cheaper = [name for name, cost in costs.items() if ours > MEMORY_FACTOR * sum(cost) + MEMORY_SLACK_BYTES]
        cells = [f"{sockets / 1000:.0f} + {process / 1000:.0f}" for sockets, process in costs.values()]
        print(_line(self.name, cells, f"WORSE than {' and '.join(cheaper)}" if cheaper else ""))
        return not cheaper

    async def _cost(self, route: Route) -> tuple[float, float]:
        """Returns the bytes for one connection: in the balancer's two sockets, and in its process."""
        await asyncio.sleep(START_S)
        before = route.process_bytes()
        transfers = await asyncio.gather(*(route.transfer(self.read_bytes) for _ in range(STALLED_CONNECTIONS)))
        await _until_still(transfers)
        if any(each.has_ended for each in transfers):
            raise SetupError("a balancer has closed a connection whose receiver does not read")
        return await route.socket_bytes() / len(transfers), max(0, route.process_bytes() - before) / len(transfers)


def _memory_contenders() -> dict[str, str | None]:
    released = os.environ.get("RELEASED")
    return {"tidegate": binary(), "haproxy": None} | ({"released": released} if released else {})


@contextlib.asynccontextmanager
async def _routes(binaries: Sequence[str | None], shape: Shape, folder: Path) -> AsyncIterator[list[Route]]:
    """Each has a link of its own. They run at the same time, so that a busy machine affects all."""
    await self_signed(folder, CERTIFICATE, f"subjectAltName=DNS:{CERTIFICATE}", "basicConstraints=CA:FALSE")
    async with contextlib.AsyncExitStack() as stack:
        yield [await stack.enter_async_context(Route(number, each, shape, folder).running()) for number, each in enumerate(binaries)]


async def _until_still(transfers: Sequence[Transfer]) -> None:
    deadline, former = time.monotonic() + SETUP_TIMEOUT_S, None
    while former != (progress := sum(each.sent_bytes + each.received_bytes for each in transfers)):
        if time.monotonic() > deadline:
            raise SetupError("the senders go on although nobody reads")
        former = progress
        await asyncio.sleep(STILL_S)


def _line(name: str, cells: Sequence[str], remark: str = "") -> str:
    return f"{name:<{NAME_WIDTH}}{''.join(f'{cell:>12}' for cell in cells)}  {remark}".rstrip()


def _rows(bytes_per_second: float) -> list[RateRow | MemoryRow]:
    traffics = {
        f"{direction}-{security}": (sender, has_tls)
        for (direction, sender), (security, has_tls) in itertools.product(DIRECTIONS.items(), SECURITIES.items())
    }
    rows: list[RateRow | MemoryRow] = [
        RateRow(f"rate-{distant}-{ms}ms-{traffic}", Shape(sender, distant, has_tls, ms / 1000, bytes_per_second))
        for distant, ms, (traffic, (sender, has_tls)) in itertools.product(End, ROUND_TRIPS_MS, traffics.items())
    ]
    for traffic, (sender, has_tls) in traffics.items():
        for place, distant in (("near", None), ("far-sender", sender), ("far-receiver", sender.other)):
            # With a bandwidth to share, each connection would get a smaller window than it gets alone.
            shape = Shape(sender, distant, has_tls, ROUND_TRIPS_MS[0] / 1000, math.inf)
            rows.append(MemoryRow(f"unread-{place}-{traffic}", shape))
            if not distant and not has_tls:
                rows.append(MemoryRow(f"stopped-{place}-{traffic}", shape, READ_BEFORE_STOP_BYTES))
    return rows


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh distance", description=__doc__)
    parser.add_argument("rows", nargs="*", default=["*"], help="names or patterns, such as 'rate-*-200ms-*' (default: all)")
    parser.add_argument("--list", action="store_true", help="print the names of the rows")
    parser.add_argument("--megabits", type=float, default=MEGABITS, help=f"the bandwidth of a link (default: {MEGABITS})")
    options = parser.parse_args()
    known = _rows(options.megabits * 1e6 / 8)
    if unknown := [pattern for pattern in options.rows if not fnmatch.filter(map(str, known), pattern)]:
        parser.error(f"no such row: {', '.join(unknown)}")
    rows = [row for row in known if any(fnmatch.fnmatch(row.name, pattern) for pattern in options.rows)]
    if options.list:
        print("\n".join(map(str, rows)))
        return 0
    if not namespace_command() or not os.access("/dev/net/tun", os.R_OK | os.W_OK):
        print("a link with a delay needs /dev/net/tun, and the right to a network namespace")
        return Verdict.NO_RESULT

    async def measure(row: RateRow | MemoryRow, folder: Path) -> bool:
        if row is next(each for each in rows if type(each) is type(row)):
            print(f"\n{row.heading()}")
        return await row.measure(folder)

    return run_all(measure, rows, jobs=1, timeout_s=120)


if __name__ == "__main__":
    sys.exit(main())
