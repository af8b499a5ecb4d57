from collections.abc import Sequence
from dataclasses import replace

from ..balance import Balance, Diverted
from ..outcomes import Comparison, Logins, Outcomes, Stall, Wait, percentile

LEVEL = Outcomes(Balance([100, 100, 100], [100, 100, 100], [1, 1, 1]))


def findings(candidate: Outcomes, reference: Outcomes, above: float | None = None, is_control: bool = False) -> list[str]:
    """Compares two tiers of three instances. Returns what is worse, without the figures."""
    return [limit.what for limit in Comparison(candidate, reference, 3, above, is_control).limits() if limit.is_exceeded]


def placed(counts: Sequence[int], kept: Sequence[int] = (0, 0, 0), weights: Sequence[int] = (1, 1, 1)) -> Outcomes:
    return Outcomes(Balance(counts, kept, weights))


def is_less_even(candidate: list[int], reference: list[int], kept: list[int], weights: tuple[int, ...] = (1, 1, 1)) -> bool:
    return bool(findings(placed(candidate, kept, weights), placed(reference, reference, weights)))


def waited(*lots: tuple[int, float], lag_s: float = 0.0, outcomes: Outcomes = LEVEL) -> Outcomes:
    """Each lot is a number of clients and their wait."""
    return replace(outcomes, waits=[Wait(seconds, lag_s, lag_s) for count, seconds in lots for _ in range(count)])


def test_a_gap_that_the_reference_fills_has_to_be_filled() -> None:
    assert is_less_even([1187, 1187, 623], [999, 999, 999], kept=[999, 999, 0])


def test_a_gap_that_the_reference_leaves_may_stay() -> None:
    assert not is_less_even([1187, 1187, 623], [1221, 1221, 555], kept=[999, 999, 0])


def test_few_clients_may_differ_by_one_for_each_instance() -> None:
    assert not is_less_even([12, 9, 9], [10, 10, 10], kept=[0, 0, 0])
    assert is_less_even([12, 10, 8], [10, 10, 10], kept=[0, 0, 0])


def test_many_clients_may_differ_by_one_percent_of_the_mean() -> None:
    assert not is_less_even([1005, 1000, 995], [1000, 1000, 1000], kept=[0, 0, 0])
    assert is_less_even([1006, 999, 995], [1000, 1000, 1000], kept=[0, 0, 0])


def test_the_spread_is_by_weight() -> None:
    assert Balance([100, 200, 330], [0, 0, 0], [2, 4, 6]).spread == 10
    assert is_less_even([200, 200, 200], [100, 200, 300], kept=[0, 0, 0], weights=(1, 2, 3))


def test_a_lucky_reference_excuses_only_the_best_placement() -> None:
    assert not is_less_even([100, 100, 40], [80, 80, 80], kept=[100, 100, 10])
    assert is_less_even([110, 110, 20], [80, 80, 80], kept=[100, 100, 10])


def test_a_drained_broker_is_left_out_of_the_spread_and_gets_no_client() -> None:
    assert not is_less_even([50, 50, 10], [50, 50, 10], kept=[10, 10, 10], weights=(1, 1, 0))
    assert is_less_even([50, 49, 11], [50, 50, 10], kept=[10, 10, 10], weights=(1, 1, 0))


def test_only_diverted_clients_excuse_the_gap_of_a_silent_broker() -> None:
    diverted = [Diverted(frozenset({0}), 1)] * 30 + [Diverted(frozenset({0}), 2)] * 30
    for counts, is_worse in (([80, 110, 110], False), ([76, 112, 112], True), ([110, 80, 110], True), ([100, 100, 100], False)):
        assert bool(findings(replace(placed(counts), diverted=diverted), placed([100, 100, 100]))) == is_worse, counts
    assert findings(placed([80, 110, 110]), placed([100, 100, 100])) == ["balance: spread"]


def test_an_exception_is_shown_only_when_it_is_used() -> None:
    diverted = [Diverted(frozenset({0}), 1)] * 30 + [Diverted(frozenset({0}), 2)] * 30
    reference = placed([100, 100, 100])
    assert Comparison(replace(placed([80, 110, 110]), diverted=diverted), reference, 3).allowed() == [
        "balance: spread 30 against 0, 27 by exception: later clients avoid a silent broker"
    ]
    assert Comparison(replace(placed([99, 101, 100]), diverted=diverted), reference, 3).allowed() == []


def test_zones_let_each_broker_exceed_its_share_by_above_and_no_more() -> None:
    reference = placed([1000, 1000, 1000])
    assert findings(placed([1050, 1050, 900]), reference, above=0.05) == []
    assert findings(placed([1050, 1050, 900]), reference) == ["balance: spread"]
    assert findings(placed([1058, 1058, 884]), reference, above=0.05) == ["balance: spread"]
    assert findings(placed([1090, 955, 955]), reference, above=0.05) == ["balance: above its share"]
    assert findings(placed([1090, 955, 955]), reference, above=0.1) == []


def test_a_zone_may_fill_its_own_broker_before_an_emptier_one() -> None:
    kept = [300, 50, 0]
    assert findings(placed([300, 150, 0], kept), placed([300, 75, 75], kept), above=0.05) == []
    assert findings(placed([320, 130, 0], kept), placed([300, 75, 75], kept), above=0.05) != []


def test_only_the_passing_connections_of_the_reference_widen_the_spread() -> None:
    uneven, level, logins = placed([85, 105, 110]), placed([100, 100, 100]), Logins(given_up=100)
    assert findings(uneven, replace(level, logins=logins)) == []
    assert findings(replace(uneven, logins=logins), level) == ["balance: spread"]


def test_counts_have_no_tolerance() -> None:
    for what, harmed in (
        ("messages: lost", replace(LEVEL, messages_lost=1)),
        ("presence: wrong", replace(LEVEL, wrong_presence=1)),
        ("clients: dropped", replace(LEVEL, dropped=1)),
        ("clients: thrown out", replace(LEVEL, thrown_out=1)),
        ("clients: absent", replace(LEVEL, absent=1)),
        ("logins: all", replace(LEVEL, logins=Logins(total=1))),
    ):
        assert findings(harmed, LEVEL) == [what]
        assert findings(harmed, harmed) == []
        assert findings(LEVEL, harmed) == []


def test_a_repeated_connect_is_worse_even_with_fewer_logins() -> None:
    candidate, reference = replace(LEVEL, logins=Logins(50, repeated=1)), replace(LEVEL, logins=Logins(90))
    assert findings(candidate, reference) == ["logins: repeated for one attempt"]


def test_a_second_broker_after_a_close_and_a_kill_each_excuse_one_login() -> None:
    reference = replace(LEVEL, logins=Logins(100, cut=10))
    assert findings(replace(LEVEL, logins=Logins(125, after_close=20, cut=15)), reference) == []
    assert findings(replace(LEVEL, logins=Logins(126, after_close=20, cut=15)), reference) == ["logins: all"]


def test_a_stall_excuses_a_takeover_only_by_a_connect_that_its_client_gave_up() -> None:
    reference = replace(LEVEL, stall=Stall(0, 8.0, attempts=90, attempts_received=30))
    assert findings(replace(reference, thrown_out=1), reference) == ["clients: thrown out"]
    assert findings(replace(reference, thrown_out=1, logins=Logins(given_up=1)), reference) == []
    assert findings(replace(reference, thrown_out=20, logins=Logins(given_up=20)), reference) == ["clients: thrown out"]


def test_each_connect_that_was_given_up_behind_both_may_throw_its_client_out_once() -> None:
    reference = replace(LEVEL, thrown_out=10, logins=Logins(given_up=30))
    assert findings(replace(reference, thrown_out=30), reference) == []
    assert findings(replace(reference, thrown_out=31), reference) == ["clients: thrown out"]
    assert findings(replace(reference, thrown_out=40, logins=Logins(given_up=40)), reference) == ["clients: thrown out"]


def test_each_percentile_of_the_wait_is_compared() -> None:
    reference = waited((100, 0.1), (98, 1.0), (2, 5.0))
    assert findings(waited((198, 1.0), (2, 5.0)), reference) == ["wait in s: p50"]
    assert findings(waited((100, 0.1), (100, 5.0)), reference) == ["wait in s: p99"]
    assert findings(waited((199, 0.1), (1, 6.0)), reference) == ["wait in s: longest"]


def test_a_claim_may_take_20_ms_in_a_tier() -> None:
    assert findings(waited((10, 0.119)), waited((10, 0.1))) == []
    assert findings(waited((10, 0.121)), waited((10, 0.1))) != []
    assert Comparison(waited((10, 0.119)), waited((10, 0.1)), instances=1).worse() != []


def test_join_rate_excuses_a_second_only_in_a_burst_at_an_emptier_broker() -> None:
    def is_excused(kept: list[int], bursts: list[int], seconds: float) -> bool:
        outcomes = replace(placed([300, 300, 300], kept), bursts=bursts)
        return not findings(waited((10, seconds), outcomes=outcomes), waited((10, 0.1), outcomes=outcomes))

    assert is_excused([300, 300, 0], [0, 0, 300], 1.1)
    assert not is_excused([300, 300, 0], [0, 0, 300], 1.2)
    assert not is_excused([300, 300, 0], [0, 0, 40], 1.1)
    assert not is_excused([101, 100, 99], [199, 200, 201], 1.1)
    assert not is_excused([0, 0, 0], [300, 300, 300], 1.1)


def test_only_the_part_of_a_killed_broker_may_wait_for_its_turn_and_only_for_3_s() -> None:
    killed = replace(LEVEL, killed_part=1 / 3)
    reference = waited((300, 0.5), outcomes=killed)
    turns = waited((200, 0.5), (100, 3.5), outcomes=killed)
    tail = ["wait in s: p99", "wait in s: longest"]
    assert not findings(turns, reference)
    assert findings(turns, waited((300, 0.5))) == findings(turns, reference, is_control=True) == tail
    assert findings(waited((200, 0.5), (100, 3.6), outcomes=killed), reference) == tail
    assert findings(waited((140, 0.5), (160, 3.5), outcomes=killed), reference) == ["wait in s: p50"]


def test_a_second_haproxy_gets_no_exception() -> None:
    assert findings(waited((10, 0.119)), waited((10, 0.1)), is_control=True) != []
    assert findings(placed([1050, 1050, 900]), placed([1000, 1000, 1000]), above=0.05, is_control=True) != []


def test_the_lag_of_the_machine_is_not_the_fault_of_the_tier() -> None:
    assert findings(waited((10, 0.7), lag_s=0.5), waited((10, 0.2))) == []
    assert findings(waited((10, 0.8), lag_s=0.5), waited((10, 0.2))) != []


def test_the_lag_of_one_client_excuses_no_other() -> None:
    candidate = replace(LEVEL, waits=[Wait(0.5)] * 9 + [Wait(5.0, lag_s=2.0, pause_s=2.0)])
    assert findings(candidate, waited((9, 0.0), (1, 5.0))) == ["wait in s: p50"]


def test_a_client_that_is_kept_waiting_does_not_collect_lag() -> None:
    reference = waited((1, 5.0), lag_s=0.5)
    assert findings(replace(LEVEL, waits=[Wait(5.7, lag_s=5.0, pause_s=0.2)]), reference) == []
    assert findings(replace(LEVEL, waits=[Wait(10.0, lag_s=5.0, pause_s=0.2)]), reference) != []


def test_quick_users_do_not_hide_behind_slow_ones() -> None:
    slow = [Wait(6.0, is_slow_user=True)] * 90
    worse = findings(replace(LEVEL, waits=slow + [Wait(3.0)] * 10), replace(LEVEL, waits=slow + [Wait(0.0)] * 10))
    assert worse == [f"wait of quick users in s: {name}" for name in ("p50", "p99", "longest")]


def test_chance_decides_whether_a_few_clients_meet_a_stall_but_not_whether_most_do() -> None:
    stalled = replace(LEVEL, stall=Stall(0, 8.0, attempts=90, attempts_received=30))
    assert findings(waited((2, 8.0), outcomes=stalled), waited((2, 0.0), outcomes=stalled)) == []
    assert findings(waited((2, 9.0), outcomes=stalled), waited((2, 0.0), outcomes=stalled)) != []
    reference = waited((60, 0.0), (30, 8.0), outcomes=stalled)
    assert findings(waited((40, 0.0), (50, 8.0), outcomes=stalled), reference) == ["wait in s: p50"]


def test_all_clients_may_meet_a_stall_of_the_emptiest_broker() -> None:
    stalled = replace(placed([100, 100, 100], kept=[10, 100, 100]), stall=Stall(0, 3.0, attempts=90, attempts_received=30))
    assert findings(waited((90, 3.0), outcomes=stalled), waited((60, 0.0), (30, 3.0), outcomes=stalled)) == []


def test_an_outage_counts_once_and_as_long_as_it_was_behind_the_reference() -> None:
    outage = replace(LEVEL, outage_s=2.5)
    assert findings(waited((10, 2.5)), waited((10, 1.5), outcomes=outage)) == []
    assert findings(waited((10, 4.0), outcomes=replace(LEVEL, outage_s=4.0)), waited((10, 2.5), outcomes=outage)) != []


def test_a_percentile_is_one_of_the_values() -> None:
    assert [percentile(range(1, 201), percent) for percent in (50, 99, 100)] == [100, 198, 200]
    assert percentile([], 50) == 0
