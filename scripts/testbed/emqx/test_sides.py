"""What the comparison with HAProxy accepts."""

import pytest

from .devices import Counts
from .sides import assert_no_worse, assert_unharmed


def counts(moves, missed):
    return Counts(
        messages=10000, missed=missed, devices_that_missed=min(missed, 1), most_missed=missed, wills=0, lost_sessions=0, reconnects=moves
    )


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
