"""Plays the script of each seed behind tidegate and behind as many HAProxy, and fails if an outcome is worse behind tidegate."""

import argparse
import asyncio
import signal
import sys
import time
from pathlib import Path

from .generator import generate
from .haproxy import HAProxy
from .outcomes import Comparison, Outcomes
from .player import Player
from .process import LagMeter
from .runs import add_jobs_option, run_all, seed_range
from .script import Check, Script
from .site import Site
from .tidegate import Tidegate
from .tier import Tier

HEADINGS = ["check", "connections", "spread", "bound", "messages", "lost", "wrong presence", "dropped", "absent", "longest wait", "bound"]


async def compare(title: str, script: Script, tier_type: type[Tier], folder: Path) -> bool:
    """Plays each step at both sites at the same time, so that a busy machine affects both. Prints a row for each check."""
    sites = Site(0, tier_type, script.layout, folder), Site(1, HAProxy, script.layout, folder)
    candidate, reference = players = [Player(site) for site in sites]
    rows = [[*HEADINGS, "exception"]]
    findings: list[str] = []
    async with sites[0].running(), sites[1].running():
        began = checked = time.monotonic()
        lag = LagMeter()
        for step in script.steps:
            await asyncio.gather(*(player.play(step) for player in players))
            if isinstance(step, Check):
                name = f"{len(rows)} {step.after}"
                comparison = Comparison(candidate.outcomes[-1], reference.outcomes[-1], script.layout.instances, lag.longest_s(checked))
                checked = time.monotonic()
                findings += [f"WORSE at check {name}: {text}" for text in comparison.worse()]
                rows.append([name, *_cells(comparison)])
        print(f"{title}: {script.layout}; {time.monotonic() - began:.0f} s; {tier_type.name} | haproxy")
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())
    print("\n".join(f"{title}: {line}" for line in findings or ["no outcome is worse"]), end="\n\n")
    return not findings


def _cells(comparison: Comparison) -> list[str]:
    def figures(outcomes: Outcomes) -> list[object]:
        return [
            "/".join(map(str, outcomes.balance.counts)),
            f"{outcomes.balance.spread:.0f}",
            outcomes.messages_acknowledged,
            outcomes.messages_lost,
            outcomes.wrong_presence,
            outcomes.dropped,
            outcomes.absent,
            f"{outcomes.longest_wait_s:.2f}",
        ]

    cells = [f"{left} | {right}" for left, right in zip(figures(comparison.candidate), figures(comparison.reference), strict=True)]
    balance = comparison.candidate.balance
    exception = f"{len(balance.moved)} moved after connack_timeout, else spread {balance.unexcused_spread:.0f}" if balance.moved else ""
    return [*cells[:2], f"{comparison.spread_bound:.0f}", *cells[2:], f"{comparison.wait_bound_s:.2f}", exception]


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/compare.sh", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seed_range, default=[range(1, 21)], help="such as 7 or 1-20, which is the default")
    parser.add_argument("--seconds", type=float, default=20, help="about how long each script is (default: 20)")
    parser.add_argument("--print", action="store_true", help="print the scripts, and do not play them")
    parser.add_argument("--control", action="store_true", help="test the comparison itself: HAProxy takes the place of tidegate")
    add_jobs_option(parser)
    options = parser.parse_args()
    seeds = [seed for seeds in options.seeds for seed in seeds]
    if options.print:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        print("\n\n".join(f"seed {seed}: {generate(seed, options.seconds)}" for seed in seeds))
        return 0

    async def run(seed: int, folder: Path) -> bool:
        return await compare(f"seed {seed}", generate(seed, options.seconds), HAProxy if options.control else Tidegate, folder)

    return run_all(run, seeds, options.jobs, timeout_s=120 + 4 * options.seconds)


if __name__ == "__main__":
    sys.exit(main())
