import math

from ..guarantees import Finding, Harm, Judge, worse
from ..ledger import Delivery, Ledger, Will
from ..script import ClientKind

HOLD_S = 4


def harm(back_at=2.0, will_at=None, closed_at=0, lost_at=(), new_broker=1, lag_s=0.0, hold_s=HOLD_S, **traits):
    """Judges a client that is closed on broker 0 at the time 100. The other times count from there."""
    ledger = Ledger()
    kind = ClientKind(**{"has_will": True, "talks": True, "away_s": math.inf if back_at is None else back_at} | traits)
    first = ledger.begin_attempt("meter", 0)
    first.broker, first.accepted_at, first.born_at, first.ended_at, first.has_joined_group = 0, 90, 90, 100, kind.shares
    first.closed_at = 100 + closed_at
    if back_at is not None:
        second = ledger.begin_attempt("meter", 0)
        second.opened_at = 100 + back_at
        second.broker, second.accepted_at, second.born_at = new_broker, 100 + back_at, 100 + back_at
    if will_at is not None:
        ledger.wills.append(Will(first, 0, 100 + will_at))
    ledger.deliveries += [Delivery(first, True, 100 + at, 100 + at) for at in lost_at]
    return {each.harm for each in Judge(ledger, {"meter": kind}, hold_s, lambda *_: lag_s).findings()} - {Harm.CLOSED}


def test_a_clean_session_is_owed_what_was_sent_before_the_close():
    assert [harm(lost_at=[at]) for at in (-1, -0.1, 1)] == [{Harm.LOST_MESSAGE}, set(), set()]


def test_a_share_group_is_also_owed_what_was_sent_while_its_member_was_away():
    assert [harm(lost_at=[at], shares=True) for at in (0.1, 1)] == [set(), {Harm.LOST_MESSAGE}]


def test_a_kept_session_is_owed_everything_if_it_is_resumed():
    assert harm(lost_at=[0.1], keeps_session=True, new_broker=0) == {Harm.LOST_MESSAGE}
    assert harm(lost_at=[0.1], keeps_session=True, new_broker=1) == set()


def test_a_kept_session_may_lose_qos_0_only_until_the_first_has_ended_its_hold():
    assert [harm(lost_at=at, keeps_session=True, new_broker=0, qos=0) for at in ([1], [1, 2])] == [set(), {Harm.LOST_MESSAGE}]


def test_without_holds_a_kept_session_is_owed_the_first_message_with_qos_0_too():
    assert harm(hold_s=0, will_at=0, lost_at=[1], keeps_session=True, new_broker=0, qos=0) == {Harm.LOST_MESSAGE}


def test_without_holds_each_will_comes_at_once():
    assert [harm(hold_s=0, will_at=at) for at in (0.1, 1.5, None)] == [set(), {Harm.HELD_WILL}, {Harm.HELD_WILL}]


def test_without_holds_a_delay_or_the_takeover_of_a_kept_session_may_keep_a_will_back():
    assert harm(hold_s=0, will_delay_s=3) == set()
    assert [harm(hold_s=0, back_at=at, keeps_session=True) for at in (0.1, 2)] == [set(), {Harm.HELD_WILL}]


def test_a_client_that_stays_away_has_its_will_published():
    assert [harm(back_at=None, will_at=at) for at in (None, 4)] == [{Harm.MISSING_WILL}, set()]


def test_a_will_after_the_return_is_only_allowed_with_a_new_id_and_without_retain():
    assert harm(will_at=4, changes_id=True) == {Harm.LATE_WILL}
    assert harm(will_at=4, changes_password=True, retains=False) == {Harm.LATE_WILL}
    assert harm(will_at=4, changes_id=True, retains=False) == set()


def test_the_order_is_only_certain_on_one_broker():
    assert [harm(will_at=2.01, changes_id=True, new_broker=broker) for broker in (0, 1)] == [{Harm.LATE_WILL}, set()]


def test_a_delayed_will_may_be_as_late_as_after_a_plain_close():
    assert [harm(will_at=7, closed_at=at, will_delay_s=3, changes_id=True) for at in (0, 2)] == [set(), {Harm.LATE_WILL}]


def test_the_delay_only_counts_from_the_end_of_the_hold_if_the_client_came_later():
    assert [harm(back_at=5, will_at=9, closed_at=at, will_delay_s=3) for at in (4, 6)] == [set(), {Harm.LATE_WILL}]


def test_a_will_is_false_if_a_held_client_is_back_in_time():
    assert harm(will_at=0) == {Harm.FALSE_WILL}
    for traits in ({"shares": True}, {"changes_id": True}, {"changes_password": True}, {"keeps_session": True, "qos": 0}):
        assert harm(will_at=0, **traits) == set(), traits
    assert harm(will_at=4, back_at=5) == set()


def test_clients_that_did_not_run_may_have_noticed_the_close_late():
    assert harm(will_at=1.9, lag_s=2) == set()


def test_a_client_that_wants_to_come_back_has_to():
    assert harm(back_at=None, will_at=4, away_s=1.0) == {Harm.ABSENT}


def test_only_the_same_harm_to_the_twin_excuses_and_never_a_false_will():
    closed, false_will = Finding(Harm.CLOSED, "a"), Finding(Harm.FALSE_WILL, "a")
    assert worse([closed], [closed]) == []
    assert worse([closed, closed], [closed, Finding(Harm.CLOSED, "b")]) == [closed]
    assert worse([false_will], [false_will]) == [false_will]
