"""Plays the script of each seed on two tiers, upgrades one of them, and fails if that changes an answer."""

import argparse
import asyncio
import sys
import time
from collections import Counter
from pathlib import Path

from ..instance import Json
from ..process import SetupError
from ..runs import add_jobs_option, has_own_namespace, run_all, seed_range
from .brokers import ADDRESSES
from .differences import compared, differences
from .play import Pair
from .script import SHORT_HOLD_S, Action, Script, generate

# A difference that lasts this long is no delay.
PATIENCE_S = 15.0
PAUSE_S = 0.15
LINES_SHOWN = 12


def is_at_rest(answers: Json, pair: Pair, script: Script) -> bool:
    for instance in (answers[f"lb-{index}"] for index in range(script.instances)):
        endpoints = [endpoint for pool in instance["pools"]["pools"] for endpoint in pool["endpoints"]]
        held = sum(value for name, value in instance["metrics"].items() if name.startswith("tidegate_held_wills{"))
        if (
            instance["status"]["members"] != script.instances
            or any(job["left"] for job in instance["closing"]["jobs"])
            or (held and script.hold_s == SHORT_HOLD_S)
            or any(
                each["healthy"] != pair.brokers.is_running(ADDRESSES.index(each["address"]))
                for each in endpoints
                if each["state"] != "removed"
            )
        ):
            return False
    return True


async def lasting_differences(pair: Pair, script: Script) -> list[str]:
    """Waits until both tiers are at rest and equal, twice in a row."""
    deadline = time.monotonic() + PATIENCE_S
    former = None
    while True:
        answers = await pair.answers()
        reference, upgraded = (compared(own, pair.removed) for own in answers)
        rests = [is_at_rest(own, pair, script) for own in answers]
        if all(rests) and reference == upgraded == former:
            return []
        if time.monotonic() > deadline:
            if not rests[0]:
                raise SetupError("the tier without upgrades does not come to rest")
            if reference == upgraded and rests[1]:
                raise SetupError(f"the answers keep changing: {differences(former or Counter(), reference)[:2]}")
            return differences(reference, upgraded) or ["the tier with upgrades does not come to rest"]
        former = reference
        await asyncio.sleep(PAUSE_S)


async def compare(seed: int, folder: Path) -> bool:
    if not has_own_namespace():
        raise SetupError("it needs the right to a network namespace")
    script = generate(seed)
    print(f"seed {seed}: {script}")
    pair = Pair(script, folder)
    try:
        await pair.start()
        found, place = await lasting_differences(pair, script), "the start"
        for number, step in enumerate(script.steps, 1):
            if found:
                break
            await pair.play(step)
            found, place = await lasting_differences(pair, script), f"step {number}, {step}"
            if step.action == Action.ROUTE and not found:
                await pair.apply_rules(step)
                found = await lasting_differences(pair, script)
    finally:
        for twin in pair.twins:
            twin.kill()
    if found:
        (folder / "differences.txt").write_text("\n".join(found))
        print(f"  {len(found)} answers differ after {place}:", *(line[:400] for line in found[:LINES_SHOWN]), sep="\n    ")
    return not found


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh compare upgrades", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seed_range, default=[range(1, 21)], help="such as 7 or 1-20, which is the default")
    parser.add_argument("--print", action="store_true", help="print the scripts, and do not play them")
    add_jobs_option(parser, per_core=2)
    options = parser.parse_args()
    seeds = [seed for seeds in options.seeds for seed in seeds]
    if options.print:
        print("\n".join(f"seed {seed}: {generate(seed)}" for seed in seeds))
        return 0
    return run_all(compare, seeds, options.jobs, timeout_s=240, replay=lambda seed: f"compare upgrades {seed}")


if __name__ == "__main__":
    sys.exit(main())
