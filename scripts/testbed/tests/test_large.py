"""The sizes and the verdicts of `testbed.sh large`."""

from dataclasses import replace

import pytest

from ..large import verdict
from ..large.plan import CLIENTS_MAX, Plan
from ..large.verdict import Counts

DEFAULT_PORTS = 28232
# Earlier steps have had faults.
BEFORE = Counts(connected=9, sessions=(3, 3, 3), closed_with_cause=10, closed_without_cause=10, wills=10)


@pytest.mark.parametrize(
    ("after", "faults"),
    [
        (BEFORE, []),
        (replace(BEFORE, closed_with_cause=13, sessions=(0, 4, 5), failed_attempts=1), []),
        (replace(BEFORE, closed_without_cause=12), ["2 clients were closed without a cause"]),
        (replace(BEFORE, closed_with_cause=13, wills=12), ["2 false wills"]),
        (replace(BEFORE, to_be_closed=2), ["2 clients should have been closed, and were not"]),
        (replace(BEFORE, connected=8), ["of 9 clients, 8 are connected and 9 have a session"]),
        (replace(BEFORE, sessions=(3, 3, 2)), ["of 9 clients, 9 are connected and 8 have a session"]),
    ],
)
def test_a_step_has_its_own_faults_only(after: Counts, faults: list[str]) -> None:
    assert verdict.of_fleet(BEFORE, after, 9) == faults


def test_a_close_with_a_cause_excuses_one_will_where_that_is_allowed() -> None:
    closed = replace(BEFORE, closed_with_cause=13)
    assert not verdict.of_fleet(BEFORE, closed, 9, allows_wills=True)
    assert not verdict.of_fleet(BEFORE, replace(closed, wills=13), 9, allows_wills=True)
    assert verdict.of_fleet(BEFORE, replace(closed, wills=15), 9, allows_wills=True) == ["2 false wills"]


def test_without_holds_each_planned_close_has_its_will() -> None:
    closed = replace(BEFORE, closed_with_cause=13)
    assert verdict.of_plain_closes(BEFORE, replace(closed, wills=11)) == ["2 wills were not published"]
    assert not verdict.of_plain_closes(BEFORE, replace(closed, wills=13))


def test_a_fleet_is_not_settled_before_its_expected_closes() -> None:
    assert BEFORE.is_settled(9)
    assert not BEFORE.is_settled(10)
    assert not replace(BEFORE, to_be_closed=1).is_settled(9)


def test_missing_sockets_are_a_fault_and_those_of_probes_are_not() -> None:
    assert verdict.of_sockets(established=35, connected=9)
    assert not verdict.of_sockets(established=36, connected=9)
    assert not verdict.of_sockets(established=38, connected=9)


def test_a_lost_instance_is_a_fault_and_other_warnings_are_not() -> None:
    assert verdict.of_warnings(["WARN endpoint is down", 'WARN tidegate::cluster: instance lost member="lb-1"'])
    assert not verdict.of_warnings(["WARN endpoint is down"])


@pytest.mark.parametrize(("full_bytes", "is_fault"), [(5399, True), (5400, False), (6600, False), (6601, True)])
def test_memory_may_differ_by_a_tenth(full_bytes: int, is_fault: bool) -> None:
    assert bool(verdict.of_memory(6000, full_bytes)) == is_fault


@pytest.mark.parametrize(("clients", "count"), [(28_232, 0), (28_233, 2), (100_000, 4), (500_000, 18)])
def test_two_brokers_take_all_clients_within_half_of_the_ports(clients: int, count: int) -> None:
    plan = Plan("day", clients)
    assert len(plan.source_addresses(0, DEFAULT_PORTS)) == count
    assert len({*plan.source_addresses(0, DEFAULT_PORTS), *plan.source_addresses(1, DEFAULT_PORTS)}) == 2 * count


def test_a_stop_has_the_default_times_unless_its_rate_is_lowered() -> None:
    assert Plan("day", 100_000).stop_timeout_s is None
    assert Plan("day", 100_000, stop_rate=1000).stop_timeout_s == 108
    assert Plan("day", 100_000, stop_rate=1000, has_holds=True).stop_timeout_s == 138


def test_the_largest_quiet_guest_stays_below_16_gib() -> None:
    assert Plan("quiet-and-upgrade", CLIENTS_MAX).guest_mib < 16 * 1024
