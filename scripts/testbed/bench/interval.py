"""Estimates with confidence intervals, from the figures of rounds.

The estimate is the 20 % trimmed mean, with the interval of Tukey and McLaughlin. A plain mean would follow one round in which the machine
stalled, and the interval of a median needs six rounds and is wider. Below five rounds nothing is trimmed, and this is Student's t.
"""

import dataclasses
import functools
import math
import statistics
from collections.abc import Sequence

LEVEL = 0.95
TRIMMED_SHARE = 0.2


@dataclasses.dataclass(frozen=True)
class Ratio:
    """The ratio of two figures, estimated from its logarithm in each round. So a/b and b/a have reciprocal intervals."""

    log: float
    # The standard error of `log`, and its degrees of freedom. One round has none of them.
    error: float
    freedom: int

    @classmethod
    def of(cls, ratios: Sequence[float]) -> "Ratio":
        logs = [math.log(ratio) for ratio in ratios]
        kept = _trimmed(logs)
        if len(kept) < 2:
            return cls(kept[0], math.inf, 0)
        winsorized = [min(max(log, kept[0]), kept[-1]) for log in logs]
        # Yuen's form, which keeps its coverage when the trimmed share of few rounds is not exactly a fifth.
        variance = statistics.variance(winsorized) * (len(logs) - 1) / (len(kept) * (len(kept) - 1))
        return cls(statistics.fmean(kept), math.sqrt(variance), len(kept) - 1)

    @property
    def value(self) -> float:
        return math.exp(self.log)

    def interval(self, level: float = LEVEL) -> tuple[float, float]:
        if not self.freedom:
            return 0.0, math.inf
        # Two rounds at a high level can exceed the range of a float.
        half = min(t_quantile(level, self.freedom) * self.error, 100)
        return math.exp(self.log - half), math.exp(self.log + half)

    def includes(self, value: float, level: float = LEVEL) -> bool:
        low, high = self.interval(level)
        return low <= value <= high

    def over(self, other: "Ratio") -> "Ratio":
        """Divides by a ratio from other rounds. The degrees of freedom are Welch's."""
        error = math.hypot(self.error, other.error)
        freedom = min(self.freedom, other.freedom)
        if freedom and error:
            freedom = max(freedom, int(error**4 / (self.error**4 / self.freedom + other.error**4 / other.freedom)))
        return Ratio(self.log - other.log, error, freedom)


def typical(values: Sequence[float]) -> float:
    """Returns the trimmed mean."""
    return statistics.fmean(_trimmed(values))


@functools.cache
def t_quantile(level: float, freedom: int) -> float:
    """Returns the t for which Student's distribution has `level` between -t and t."""
    low, high = 0.0, math.pi / 2
    for _ in range(50):
        angle = (low + high) / 2
        low, high = (angle, high) if _t_within(angle, freedom) < level else (low, angle)
    return math.sqrt(freedom) * math.tan(high)


def _t_within(angle: float, freedom: int) -> float:
    """Abramowitz and Stegun, 26.7.3 and 26.7.4. `angle` is atan(t / sqrt(freedom))."""
    is_odd = freedom % 2
    term, total = math.cos(angle) if is_odd else 1.0, 0.0
    for power in range(is_odd, freedom - 1, 2):
        total += term
        term *= math.cos(angle) ** 2 * (power + 1) / (power + 2)
    return (angle + math.sin(angle) * total) * 2 / math.pi if is_odd else math.sin(angle) * total


def _trimmed(values: Sequence[float]) -> list[float]:
    cut = int(len(values) * TRIMMED_SHARE)
    return sorted(values)[cut : len(values) - cut]
