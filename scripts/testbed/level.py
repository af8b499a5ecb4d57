"""Runs `tidegate level` on three instances with brokers at 150/150/0, whose clients are back after exactly 1 s.

A run passes if the fullest and the emptiest broker end at most 5 % of the mean apart.
"""

import argparse
import sys
from pathlib import Path

from .process import until
from .runs import add_jobs_option, run_all
from .script import Arrive, ClientKind, Layout
from .site import Site
from .tidegate import Tidegate

CLIENTS = 300
SPREAD_MAX = 0.05
# `level` closes 20 connections a second. So long a time without a close means that it has ended, or waits for its clients.
QUIET_S = 3.0


async def level(number: int, folder: Path) -> bool:
    site = Site(0, Tidegate, Layout(instances=3, weights=(1, 1, 1)), folder)
    async with site.running():
        await site.tier.set_drained(2, True)
        # Slowly, so that the start is exact.
        site.arrive(Arrive(CLIENTS, (0, 1, 2), ClientKind(retry_s=1.0), over_s=3.0))
        await site.all_connected()
        await site.tier.set_drained(2, False)
        before = site.counts()
        await site.tier.level()
        closed = -1
        while closed != site.ledger.dropped():
            closed = site.ledger.dropped()
            await site.tier.until_all("levelling has ended", "pools/brokers", lambda pool: pool["level"]["obstacle"] is None)
            await until(lambda: site.ledger.dropped() != closed, QUIET_S)
        after, absent = site.counts(), site.absent()
    spread = (max(after) - min(after)) / (CLIENTS / len(after))
    has_passed = spread <= SPREAD_MAX and absent == 0
    counts = " -> ".join("/".join(map(str, counts)) for counts in (before, after))
    print(f"run {number}: {counts}, spread {spread:.0%}, {closed} closed, {absent} absent: {'ok' if has_passed else 'FAILED'}")
    return has_passed


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh level", description=__doc__)
    parser.add_argument("runs", nargs="?", type=int, default=20, help="default: 20")
    add_jobs_option(parser)
    options = parser.parse_args()
    return run_all(level, range(1, options.runs + 1), options.jobs, timeout_s=120)


if __name__ == "__main__":
    sys.exit(main())
