import math
import random
from collections.abc import Callable

import pytest

from ..bench import plan
from ..bench.interval import Ratio, t_quantile
from ..bench.report import judged

Noise = Callable[[random.Random], float]

NOISES: dict[str, Noise] = {
    "normal": lambda chance: math.exp(chance.gauss(0, 0.15)),
    "two speeds": lambda chance: chance.choice([1, 1.3]) * math.exp(chance.gauss(0, 0.05)),
    "stalls": lambda chance: math.exp(chance.gauss(0, 0.1)) * (chance.uniform(2, 20) if chance.random() < 0.05 else 1),
}


def measured(chance: random.Random, noise: Noise, rounds: int, truth: float = 1.1) -> Ratio:
    return Ratio.of([truth * noise(chance) / noise(chance) for _ in range(rounds)])


@pytest.mark.parametrize(
    ("level", "freedom", "expected"), [(0.95, 1, 12.706), (0.95, 2, 4.303), (0.95, 5, 2.571), (0.95, 30, 2.042), (0.99, 9, 3.250)]
)
def test_quantiles_are_those_of_the_tables(level: float, freedom: int, expected: float) -> None:
    assert t_quantile(level, freedom) == pytest.approx(expected, abs=0.001)


@pytest.mark.parametrize("rounds", [3, 6, 9, 25])
@pytest.mark.parametrize("noise", NOISES)
def test_the_interval_includes_the_truth_in_95_percent_of_runs(noise: str, rounds: int) -> None:
    chance = random.Random(1)
    covered = sum(measured(chance, NOISES[noise], rounds).includes(1.1) for _ in range(2000))
    assert 0.93 <= covered / 2000 <= 0.975


def test_one_stall_does_not_move_the_ratio() -> None:
    assert Ratio.of([1.0, 1.02, 0.98, 1.01, 0.99, 49.8]).interval()[1] < 1.05


def test_a_ratio_whose_interval_includes_1_is_called_equal() -> None:
    assert judged(Ratio.of([0.9, 1.0, 1.2])) == "equal (0.71–1.47)"
    assert judged(Ratio.of([0.49, 0.5, 0.51]), has_interval=False) == "0.50"


def pilot(deviation: float, round_s: float = 1, share: float = 1) -> plan.Pilot:
    return plan.Pilot([[math.exp(-deviation), 1, math.exp(deviation)]], round_s, share)


def test_the_rounds_that_a_pilot_wants_reach_the_precision() -> None:
    chance, rounds = random.Random(1), pilot(0.15 * math.sqrt(2)).rounds_wanted()
    ratios = [measured(chance, NOISES["normal"], rounds) for _ in range(50)]
    assert sum(ratio.interval()[1] / ratio.value - 1 for ratio in ratios) / 50 == pytest.approx(plan.PRECISION, rel=0.1)


def test_time_that_a_quiet_group_leaves_goes_to_the_others_by_their_shares() -> None:
    pilots = {"noisy": pilot(1, round_s=2, share=3), "also noisy": pilot(1), "quiet": pilot(0)}
    assert plan.allot(pilots, 86) == {"quiet": 6, "noisy": 30, "also noisy": 20}


def test_the_rounds_of_each_group_are_spread_over_the_run() -> None:
    assert "".join(plan.spread({"a": 4, "b": 2})) == "abaaba"
