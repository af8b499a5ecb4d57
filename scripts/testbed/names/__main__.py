"""Runs scenarios with the tier's own name, each in a network namespace with a root zone and four resolvers."""

import argparse
import sys
from pathlib import Path

from ..runs import run_all
from . import clients, servers
from .world import World

SCENARIOS = {
    # The longest comes first, so that the others run beside it.
    "long-outage": servers.long_outage,
    "kill": clients.kill,
    "kill-static": clients.kill_static,
    "stop": clients.stop,
    "stop-with-holds": clients.stop_with_holds,
    "hidden": clients.hidden,
    "level": clients.level,
    "level-with-holds": clients.level_with_holds,
    "legacy": clients.legacy,
    "protocol": servers.protocol,
    "partition": servers.partition,
    "death": servers.death,
    "outage": servers.outage,
    "silent-outage": servers.silent_outage,
    "upgrade": servers.upgrade,
    "flood": servers.flood,
}


async def play(scenario: str, folder: Path) -> bool:
    print(f"== {scenario}")
    world = World(folder)
    async with world.running():
        return await SCENARIOS[scenario](world)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh names", description=__doc__)
    parser.add_argument("scenarios", nargs="*", metavar="SCENARIO", help=f"default: all of {', '.join(SCENARIOS)}")
    parser.add_argument("--jobs", type=int, default=1, help="runs at a time (default: 1, because flood measures)")
    parser.add_argument("--without", choices=SCENARIOS, metavar="SCENARIO", help="leave this one out")
    options = parser.parse_args()
    if unknown := set(options.scenarios) - SCENARIOS.keys():
        parser.error(f"no scenario {', '.join(sorted(unknown))}")
    scenarios = [name for name in options.scenarios or SCENARIOS if name != options.without]
    return run_all(play, scenarios, options.jobs, timeout_s=1800)


if __name__ == "__main__":
    sys.exit(main())
