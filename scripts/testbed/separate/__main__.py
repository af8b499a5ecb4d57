"""Plays the scenario of each seed with brokers that share nothing, and fails if an outcome is worse behind tidegate than behind HAProxy."""

import argparse
import asyncio
import sys
from pathlib import Path

from ..process import LagMeter, SetupError
from ..runs import add_jobs_option, has_own_namespace, run_all, seed_range
from .balancers import Balancer, SingleHAProxy, SingleTidegate
from .scenario import generate
from .site import SeparateSite
from .verdict import limits


async def compare(seed: int, candidate_type: type[Balancer], folder: Path) -> bool:
    if not has_own_namespace():
        raise SetupError("it needs the right to a network namespace")
    scenario = generate(seed)
    lag = LagMeter()
    sites = [SeparateSite(number, kind, scenario, folder) for number, kind in enumerate([candidate_type, SingleHAProxy])]
    candidate, reference = await asyncio.gather(*(site.play() for site in sites))
    print(f"seed {seed}: {scenario}; {candidate_type.name} | haproxy")
    print(f"  {'messages':18} {candidate.messages} | {reference.messages}")
    lag_s = max(lag.longest_s(0), sites[0].restart_delay_s - sites[1].restart_delay_s)
    rows = limits(scenario.fault, candidate, reference, lag_s)
    for row in rows:
        worse = f"  WORSE: the bound is {round(row.bound, 1)}" if row.is_exceeded else ""
        print(f"  {row.what:18} {round(row.value, 1)} | {round(row.reference, 1)}{worse}")
    if any(row.is_exceeded for row in rows):
        return False
    if not candidate.messages or not reference.messages:
        raise SetupError("no command was sent, so none could be missed")
    return True


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh compare separate", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seed_range, default=[range(1, 21)], help="such as 7 or 1-20, which is the default")
    parser.add_argument("--print", action="store_true", help="print the scenarios, and do not play them")
    parser.add_argument("--control", action="store_true", help="test the comparison itself: HAProxy takes the place of tidegate")
    add_jobs_option(parser, per_core=10)
    options = parser.parse_args()
    seeds = [seed for seeds in options.seeds for seed in seeds]
    if options.print:
        print("\n".join(f"seed {seed}: {generate(seed)}" for seed in seeds))
        return 0
    candidate_type = SingleHAProxy if options.control else SingleTidegate
    return run_all(
        lambda seed, folder: compare(seed, candidate_type, folder),
        seeds,
        options.jobs,
        timeout_s=240,
        replay=lambda seed: f"compare separate {seed}{' --control' * options.control}",
    )


if __name__ == "__main__":
    sys.exit(main())
