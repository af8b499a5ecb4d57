"""Reads by how much a seed of `no_conduct` fails, and compares that between two versions. src/simulation/floor prints the figures."""

import re

# Every other measure is a cost for devices or brokers: waits, devices that stay out or are thrown out, wills and logins.
BALANCE = {"GreatestSpread", "LastingSpread", "FinalSpread"}
# Any change of the code draws other random numbers. The simulation's own judge also ignores a tenth.
TOLERANCE = 0.1

Faults = dict[str, float]


def faults(command: str, log: str) -> Faults | None:
    """Returns the value of each measure that is above its bound, or None if the command replays another test."""
    replayed = re.fullmatch(r"TIDEGATE_SIM_SEED=(\d+) scripts/sim.sh 1 no_conduct", command)
    if not replayed:
        return None
    # The first such line follows the name of the test.
    line = "".join(re.findall(rf"\bseed {replayed[1]}: \{{(.*)\}}$", log, re.MULTILINE))
    return {measure: float(value) for measure, value in re.findall(r'(\w+): "([\d.]+), where [\d.]+ are allowed"', line)}


def growth(now: Faults, released: Faults) -> list[str]:
    """Describes each measure, except those of balance, that was within its bound in the last release, or clearly lower."""
    return [
        f"{measure} is {value:g}, and was {format(released[measure], 'g') if measure in released else 'within its bound'}"
        for measure, value in now.items()
        if measure not in BALANCE and (measure not in released or value > released[measure] * (1 + TOLERANCE))
    ]
