import dataclasses

from ..outcomes import Balance, Comparison, Outcomes

LEVEL = Outcomes(Balance([10, 10], [10, 10], [1, 1]))


def is_less_even(candidate: list[int], reference: list[int], kept: list[int], weights: tuple[int, ...] = (1, 1, 1)) -> bool:
    """Compares two tiers of three instances."""
    return bool(Comparison(Outcomes(Balance(candidate, kept, weights)), Outcomes(Balance(reference, reference, weights)), 3).worse())


def waits_longer(candidate_s: float, reference_s: float, outage_s: float = 0.0, lag_s: float = 0.0) -> bool:
    candidate = dataclasses.replace(LEVEL, longest_wait_s=candidate_s, outage_s=outage_s)
    return bool(Comparison(candidate, dataclasses.replace(LEVEL, longest_wait_s=reference_s), 3, lag_s).worse())


def test_a_gap_that_the_reference_fills_has_to_be_filled():
    assert is_less_even([1187, 1187, 623], [999, 999, 999], kept=[999, 999, 0])


def test_a_gap_that_the_reference_leaves_may_stay():
    assert not is_less_even([1187, 1187, 623], [1221, 1221, 555], kept=[999, 999, 0])


def test_few_clients_may_differ_by_one_for_each_instance():
    assert not is_less_even([12, 9, 9], [10, 10, 10], kept=[0, 0, 0])
    assert is_less_even([12, 10, 8], [10, 10, 10], kept=[0, 0, 0])


def test_many_clients_may_differ_by_one_percent_of_the_mean():
    assert not is_less_even([1005, 1000, 995], [1000, 1000, 1000], kept=[0, 0, 0])
    assert is_less_even([1006, 999, 995], [1000, 1000, 1000], kept=[0, 0, 0])


def test_the_spread_is_by_weight():
    assert Balance([100, 200, 330], [0, 0, 0], [2, 4, 6]).spread == 10
    assert is_less_even([200, 200, 200], [100, 200, 300], kept=[0, 0, 0], weights=(1, 2, 3))


def test_a_lucky_reference_excuses_only_the_best_placement():
    assert not is_less_even([100, 100, 40], [80, 80, 80], kept=[100, 100, 10])
    assert is_less_even([110, 110, 20], [80, 80, 80], kept=[100, 100, 10])


def test_a_drained_broker_is_left_out_of_the_spread_and_gets_no_client():
    assert not is_less_even([50, 50, 10], [50, 50, 10], kept=[10, 10, 10], weights=(1, 1, 0))
    assert is_less_even([50, 49, 11], [50, 50, 10], kept=[10, 10, 10], weights=(1, 1, 0))


def test_only_the_clients_that_were_moved_off_a_stalled_broker_are_excused():
    reference = Outcomes(Balance([100, 100, 100], [0, 0, 0], [1, 1, 1]))
    moved = [(0, 1)] * 10 + [(0, 2)] * 10
    for counts, is_worse in (([80, 110, 110], False), ([76, 112, 112], True), ([80, 120, 100], True), ([100, 100, 100], False)):
        candidate = Outcomes(Balance(counts, [0, 0, 0], [1, 1, 1], moved))
        assert bool(Comparison(candidate, reference, 3).worse()) == is_worse, counts


def test_counts_have_no_tolerance():
    for outcome, harmed in (
        ("messages", Outcomes(LEVEL.balance, messages_lost=1)),
        ("presence", Outcomes(LEVEL.balance, wrong_presence=1)),
        ("clients", Outcomes(LEVEL.balance, dropped=1)),
        ("clients", Outcomes(LEVEL.balance, absent=1)),
    ):
        assert [line.split(":")[0] for line in Comparison(harmed, LEVEL, 3).worse()] == [outcome]
        assert Comparison(harmed, harmed, 3).worse() == []
        assert Comparison(LEVEL, harmed, 3).worse() == []


def test_a_client_may_wait_one_second_longer():
    assert not waits_longer(1.2, 0.2)
    assert waits_longer(1.3, 0.2)


def test_the_lag_of_the_clients_is_not_the_fault_of_the_tier():
    assert not waits_longer(1.7, 0.2, lag_s=0.5)
    assert waits_longer(1.8, 0.2, lag_s=0.5)


def test_an_outage_counts_once():
    assert not waits_longer(3.0, 0.0, outage_s=2.5)
    assert waits_longer(4.0, 2.5, outage_s=2.5)
