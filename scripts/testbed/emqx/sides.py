"""Two equal fleets at the same nodes, one behind tidegate and one behind HAProxy. What EMQX loses by itself, it loses on both sides."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from ..outcomes import DEVIATIONS
from .balancers import HAProxies, InitTier
from .devices import Counts, Fleet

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
    """Missed messages come in a run for each device, so they are no independent events. The devices that missed some are."""
    for what in ("reconnects", "wills", "lost_sessions", "devices_that_missed"):
        assert_no_more(what, getattr(ours, what), getattr(theirs, what))


def assert_unharmed(ours: Counts, theirs: Counts | None = None) -> None:
    """Judges planned closes, which may cost no will and no session.

    EMQX can lose a message that is published just as a session moves between nodes.
    Without a fleet behind HAProxy, missed messages are compared with none.
    """
    assert ours.wills == ours.lost_sessions == 0 < ours.messages, str(ours)
    assert_no_more("missed messages", ours.missed, theirs.missed if theirs else 0)


def assert_no_more(what: str, ours: int, theirs: int) -> None:
    """Chance decides which devices a fault meets. The difference of two such counts deviates by the root of their sum."""
    assert ours - theirs <= DEVIATIONS * math.sqrt(ours + theirs), f"{what}: {ours} behind tidegate, {theirs} behind HAProxy"
