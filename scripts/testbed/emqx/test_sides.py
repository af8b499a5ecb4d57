"""What the comparison with HAProxy accepts."""

import pytest

from .devices import Counts
from .sides import assert_no_worse, assert_unharmed


def counts(moves: int, messages: int, devices: int = 1) -> Counts:
    """So many devices have missed the same messages."""
    return Counts.of(10000, [set(range(messages))] * devices + [set()], wills=0, lost_sessions=0, reconnects=moves)


@pytest.mark.parametrize(("moves", "ours", "theirs"), [(30, 0, 0), (30, 1, 0), (1000, 6, 0), (890, 10, 8)])
def test_what_emqx_loses_by_itself_passes(moves, ours, theirs):
    assert_unharmed(counts(moves, ours), counts(moves, theirs))


@pytest.mark.parametrize(("moves", "ours", "theirs"), [(30, 2, 0), (30, 9, 0), (1000, 7, 0), (1000, 9, 0), (30, 10, 8), (1000, 25, 8)])
def test_more_missed_messages_fail(moves, ours, theirs):
    with pytest.raises(AssertionError):
        assert_unharmed(counts(moves, ours), counts(moves, theirs))


def test_a_fault_may_not_cost_a_row_of_messages_where_haproxy_misses_none():
    with pytest.raises(AssertionError):
        assert_no_worse(counts(30, 9), counts(30, 0))


def test_a_message_that_several_devices_miss_counts_once() -> None:
    found = Counts.of(100, [{1, 2}, {2}, set(), {2, 7}], wills=0, lost_sessions=0, reconnects=4)
    assert (found.missed, found.distinct_missed, found.devices_that_missed, found.most_missed) == (5, 3, 3, 2)


@pytest.mark.parametrize(("moves", "messages", "control"), [(30, 1, 0), (30, 1, 1), (890, 3, 1)])
def test_clusters_of_seven_devices_pass(moves: int, messages: int, control: int) -> None:
    ours, theirs = counts(moves, messages, devices=7), counts(moves, control)
    assert_unharmed(ours, theirs)
    assert_no_worse(ours, theirs)


def test_a_cluster_behind_haproxy_excuses_only_one_message() -> None:
    with pytest.raises(AssertionError):
        assert_unharmed(counts(30, 7), counts(30, 1, devices=7))


@pytest.mark.parametrize("moves", [10, 30])
def test_a_message_that_every_moved_device_misses_fails(moves: int) -> None:
    with pytest.raises(AssertionError):
        assert_unharmed(counts(moves, 1, devices=moves), counts(moves, 0))


def test_a_fault_may_not_cost_more_devices_their_messages() -> None:
    with pytest.raises(AssertionError, match="devices that missed"):
        assert_no_worse(counts(30, 5, devices=20), counts(30, 5, devices=2))
