"""Plays the script of each seed behind tidegate and behind as many HAProxy, and fails if an outcome is worse behind tidegate."""

import argparse
import asyncio
import signal
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from .cluster import ClusterSite
from .contention import ContentionMeter
from .generator import generate, hang, suspend
from .haproxy import HAProxy
from .outcomes import Comparison, Outcomes
from .player import Player
from .runs import add_jobs_option, run_all, seed_range
from .script import Check, Script
from .tidegate import Tidegate

FIXED_SCRIPTS = {"hang": hang, "suspend": suspend}
# The last figure of a run counts the clients that were not in after this time.
LATE_S = 2.0

# The columns that have a figure of each site.
COLUMNS: dict[str, Callable[[Outcomes], object]] = {
    "connections": lambda outcomes: "/".join(map(str, outcomes.balance.counts)),
    "spread": lambda outcomes: f"{outcomes.balance.spread:.0f}",
    "messages": lambda outcomes: outcomes.messages_acknowledged,
    "lost": lambda outcomes: outcomes.messages_lost,
    "wrong presence": lambda outcomes: outcomes.wrong_presence,
    "thrown out": lambda outcomes: outcomes.thrown_out,
    "dropped": lambda outcomes: outcomes.dropped,
    "absent": lambda outcomes: outcomes.absent,
    "logins": lambda outcomes: outcomes.logins.total,
    "wait p50": lambda outcomes: f"{outcomes.wait_s(50):.3f}",
    "wait p99": lambda outcomes: f"{outcomes.wait_s(99):.3f}",
}


async def compare(title: str, script: Script, is_control: bool, folder: Path) -> bool:
    """Plays each step at both sites at the same time, so that a busy machine affects both. Prints a row for each check."""
    layout = script.layout
    sites = ClusterSite(0, HAProxy if is_control else Tidegate, layout, folder), ClusterSite(1, HAProxy, layout, folder)
    async with sites[0].running(), sites[1].running():
        began = time.monotonic()
        meter = ContentionMeter(lambda: sites[0].processes() + sites[1].processes())
        candidate, reference = players = [Player(site, meter) for site in sites]
        for step in script.steps:
            await asyncio.gather(*(player.play(step) for player in players))
        print(f"{title}: {layout}; {time.monotonic() - began:.0f} s; {sites[0].tier.name} | haproxy")
    above = layout.zones.above_percent / 100 if layout.zones else None
    checks = [step for step in script.steps if isinstance(step, Check)]
    comparisons = {
        f"{number} {check.after}": Comparison(ours, theirs, layout.instances, above, is_control)
        for number, (check, ours, theirs) in enumerate(zip(checks, candidate.outcomes, reference.outcomes, strict=True), 1)
    }
    _print_table(comparisons)
    allowed = [f"allowed at check {name}: {text}" for name, comparison in comparisons.items() for text in comparison.allowed()]
    worse = [f"WORSE at check {name}: {text}" for name, comparison in comparisons.items() for text in comparison.worse()]
    late = f"clients that were not in after {LATE_S:g} s: {_late(candidate.outcomes)} | {_late(reference.outcomes)}"
    print("\n".join(f"{title}: {line}" for line in [*allowed, late, *(worse or ["no outcome is worse"])]), end="\n\n")
    if worse:
        for site in sites:
            (site.folder / "ledger.log").write_text(str(site.ledger))
    return not worse


def _print_table(comparisons: dict[str, Comparison]) -> None:
    rows = [["check", *COLUMNS, "lag", "bound of the spread"]]
    for name, comparison in comparisons.items():
        cells = [f"{figure(comparison.candidate)} | {figure(comparison.reference)}" for figure in COLUMNS.values()]
        rows.append([name, *cells, f"{comparison.reference.lag_s:.3f}", f"{comparison.spread().bound:.0f}"])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    for row in rows:
        print("  " + "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip())


def _late(checks: Sequence[Outcomes]) -> int:
    return sum(wait.seconds > LATE_S for outcomes in checks for wait in outcomes.waits) + checks[-1].absent


def _cases(text: str) -> Sequence[int | str]:
    return [text] if text in FIXED_SCRIPTS else seed_range(text)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh compare", description=__doc__)
    seeds_help = f"such as 7 or 1-20, which is the default; or a fixed script: {', '.join(FIXED_SCRIPTS)}"
    parser.add_argument("seeds", nargs="*", type=_cases, default=[range(1, 21)], help=seeds_help)
    parser.add_argument("--seconds", type=float, default=25, help="the least length of each script (default: 25)")
    parser.add_argument("--print", action="store_true", help="print the scripts, and do not play them")
    parser.add_argument("--control", action="store_true", help="test the comparison itself: HAProxy takes the place of tidegate")
    add_jobs_option(parser)
    options = parser.parse_args()
    cases = [case for cases in options.seeds for case in cases]

    def titled_script(case: int | str) -> tuple[str, Script]:
        return (f"seed {case}", generate(case, options.seconds)) if isinstance(case, int) else (case, FIXED_SCRIPTS[case]())

    if options.print:
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        print("\n\n".join(f"{title}: {script}" for title, script in map(titled_script, cases)))
        return 0

    def replay(case: int | str) -> str:
        return f"compare {case} --seconds {options.seconds:g}{' --control' * options.control}"

    async def run(case: int | str, folder: Path) -> bool:
        return await compare(*titled_script(case), options.control, folder)

    return run_all(run, cases, options.jobs, timeout_s=240 + 4 * options.seconds, replay=replay)


if __name__ == "__main__":
    sys.exit(main())
