"""Fixes the number of rounds from a pilot run, and their order.

The rounds of the pilot are then discarded. A run that went on until its intervals looked good would stop at a lucky moment.
"""

import dataclasses
import math
import statistics
from collections.abc import Mapping, Sequence

from .interval import LEVEL, TRIMMED_SHARE, t_quantile

PILOT_ROUNDS = 3
# The wanted half-width of an interval: half of the margin of the tightest target.
PRECISION = 0.025
ROUNDS_MIN = 6
# The standard error of a 20 % trimmed mean over that of a mean, for normal noise.
TRIMMING_LOSS = 1.07


@dataclasses.dataclass(frozen=True)
class Pilot:
    """What the pilot has found for a group of rows."""

    # For each ratio, its value in each round.
    ratios: Sequence[Sequence[float]]
    round_s: float
    # The group's claim on the time, relative to those of the others.
    share: float

    def rounds_wanted(self) -> int:
        # Pooled, because three rounds say little about a single ratio.
        variances = [statistics.variance(map(math.log, ratio)) for ratio in self.ratios if len(ratio) > 1]
        deviation = TRIMMING_LOSS * math.sqrt(statistics.fmean(variances or [0]))
        least = (statistics.NormalDist().inv_cdf((1 + LEVEL) / 2) * deviation / math.log1p(PRECISION)) ** 2
        rounds = max(ROUNDS_MIN, math.ceil(least))
        while t_quantile(LEVEL, rounds - 2 * int(rounds * TRIMMED_SHARE) - 1) * deviation / math.sqrt(rounds) > math.log1p(PRECISION):
            rounds += 1
        return rounds


def allot(pilots: Mapping[str, Pilot], seconds: float) -> dict[str, int]:
    """Returns the rounds of each group: as many as it wants, within its share of the time. What one group leaves goes to the others."""
    wanted = {name: pilot.rounds_wanted() for name, pilot in pilots.items()}
    shares = sum(pilot.share for pilot in pilots.values())
    rounds = {}
    for name, pilot in sorted(pilots.items(), key=lambda item: wanted[item[0]] * item[1].round_s / item[1].share):
        rounds[name] = min(wanted[name], max(ROUNDS_MIN, int(seconds * pilot.share / shares / pilot.round_s)))
        seconds -= rounds[name] * pilot.round_s
        shares -= pilot.share
    return rounds


def spread(rounds: Mapping[str, int]) -> list[str]:
    """Returns the group of each round. Each group is spread over the whole run, so that a slow minute is inside its intervals."""
    places = [((number + 0.5) / count, name) for name, count in rounds.items() for number in range(count)]
    return [name for _, name in sorted(places)]
