"""Two equal fleets at the same nodes, one behind tidegate and one behind HAProxy. What EMQX loses by itself, it loses on both sides."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from .balancers import HAProxies, InitTier
from .devices import MESSAGES_PER_S, PAUSE_S, Counts, Fleet, Presence

# Chance decides when a balancer's next check, which comes every 2 s, and a device's next attempt are due.
PHASE_S = 2 + PAUSE_S[1]
# EMQX can lose a message that is published just as a session moves. On a busy host, it lost 7 in 891 moves behind HAProxy.
MOVES_PER_LOSS = 100
# All devices whose sessions move at that moment miss the same message, which is one event of chance. Up to seven were seen to do so.
DEVICES_PER_LOSS = 10
# Chance exceeds this in less than one of 100 comparisons. It allows 6 against none.
DEVIATIONS = 2.5

Result = TypeVar("Result")


@dataclass
class Sides:
    tier: InitTier
    haproxies: HAProxies
    ours: Fleet
    theirs: Fleet

    async def both(self, action: Callable[[Fleet], Awaitable[Result]]) -> list[Result]:
        """Acts on both fleets at the same time. The result behind tidegate comes first."""
        return await asyncio.gather(action(self.ours), action(self.theirs))


def report(ours: object, theirs: object) -> None:
    print(f"tidegate: {ours}; HAProxy: {theirs}", end=" ")


def assert_no_worse(ours: Counts, theirs: Counts) -> None:
    """Judges a fault. A device misses its messages in a row, so this compares how many devices miss some, and the longest row."""
    for what in ("reconnects", "wills", "lost_sessions"):
        assert_no_more(what, getattr(ours, what), getattr(theirs, what))
    if not is_within_emqx_losses(ours.distinct_missed, ours.missed, ours.reconnects):
        assert_no_more("devices that missed messages", ours.devices_that_missed, theirs.devices_that_missed)
    assert ours.most_missed <= theirs.most_missed + PHASE_S * MESSAGES_PER_S
    if theirs.missed == 0:
        assert_few_missed(ours, theirs)


def assert_unharmed(ours: Counts, theirs: Counts | None = None) -> None:
    """Judges planned closes, which may cost no session, and hardly a message."""
    assert ours.lost_sessions == 0 < ours.messages, str(ours)
    assert_few_missed(ours, theirs)


def assert_few_missed(ours: Counts, theirs: Counts | None) -> None:
    """An excess over HAProxy has to be within chance, and within what EMQX may lose in so many moves."""
    distinct, missed = (theirs.distinct_missed, theirs.missed) if theirs else (0, 0)
    assert is_within_emqx_losses(ours.distinct_missed - distinct, ours.missed - missed, ours.reconnects), f"{ours}; HAProxy: {theirs}"
    assert_no_more("distinct missed messages", ours.distinct_missed, distinct)


def is_within_emqx_losses(distinct: int, missed: int, moves: int) -> bool:
    """A whole fleet that moves at once may not miss a message either, although that is only one distinct message."""
    losses = math.ceil(moves / MOVES_PER_LOSS)
    return distinct <= losses and missed <= min(losses * DEVICES_PER_LOSS, max(moves - 1, losses))


def assert_truly_reported(counts: Counts, presence: Presence, has_holds: bool = False) -> None:
    """Judges planned closes of devices that all came back. Without holds, each close publishes one will, as behind any proxy."""
    if has_holds:
        assert counts.wills == 0, str(counts)
    else:
        assert counts.wills == presence.closes and presence.with_other_wills == 0, f"{counts}, {presence!r}"
    assert presence.marked_offline == presence.lost_reports == 0, str(presence)


def assert_no_more(what: str, ours: int, theirs: int) -> None:
    """Chance decides which devices a fault meets. The difference of two such counts deviates by the root of their sum."""
    assert ours - theirs <= DEVIATIONS * math.sqrt(ours + theirs), f"{what}: {ours} behind tidegate, {theirs} behind HAProxy"
