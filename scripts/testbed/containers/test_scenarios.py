"""Plays the scenarios that SCENARIOS names, by default all but the comparisons. Each begins where the previous one has ended."""

import os

import pytest

from .cluster import Clients, Missed, Scenario, wait_eligible, wait_members
from .scenarios import COMPARISONS, SCENARIOS, start

WANTED = os.environ.get("SCENARIOS", "").split() or [play.__name__ for play, _ in SCENARIOS]
# The first scenario connects the clients, so it always runs.
CHOSEN = [(play, bounds) for play, bounds in SCENARIOS[:-1] + COMPARISONS + SCENARIOS[-1:] if play is start or play.__name__ in WANTED]


@pytest.fixture(scope="module")
def clients():
    wait_members(3)
    wait_eligible(3)
    print(f"\n| {'scenario':<28} | failed | reconnect | {'lost QoS 1':<13} | seconds | spread | {'clients per broker':<20} |")
    print(f"|{'-' * 30}|-------:|----------:|--------------:|--------:|-------:|{'-' * 22}|")
    return Clients()


@pytest.mark.parametrize(("play", "bounds"), CHOSEN, ids=[play.__name__ for play, _ in CHOSEN])
def test_clients_notice_no_more_than_the_bounds_allow(request, clients, play, bounds):
    scenario = Scenario(play.__name__, clients, bounds)
    try:
        play(scenario)
    except Missed:
        request.session.shouldfail = "the cluster is not as the next scenario expects it"
        raise
    misses = scenario.row()
    assert not misses, "; ".join(misses)
