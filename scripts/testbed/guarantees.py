"""Finds in a ledger what breaks the guarantees of a planned close, which docs/wills.md lists with their costs. No I/O.

Guarantees 1 to 3 say what a plain close does, so HAProxy is judged by the same rules. Only tidegate with holds has to keep the fourth.
"""

import collections
import enum
import math
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from .ledger import Attempt, Delivery, Ledger, Will
from .script import ClientKind

# Events at two sockets that are closer than this have no certain order. A message within this time of a close is in flight.
DOUBT_S = 0.5
# mosquitto counts will delays in whole seconds.
BROKER_CLOCK_S = 1.0
# A plain close has published its will by then.
PLAIN_WILL_S = 1.0


class Harm(enum.Enum):
    LOST_MESSAGE = "1, lost message"
    LATE_WILL = "2, will after the return"
    MISSING_WILL = "2, missing will"
    HELD_WILL = "2, will held although holds are off"
    CLOSED = "3, closed"
    ABSENT = "3, not back"
    DISCONNECT = "3, got a DISCONNECT"
    FALSE_WILL = "4, false will"


@dataclass(frozen=True)
class Finding:
    harm: Harm
    client_id: str
    detail: str = ""


class Judge:
    def __init__(self, ledger: Ledger, kinds: Mapping[str, ClientKind], hold_s: float, lag_s: Callable[[float, float], float]) -> None:
        """`kinds` is by client id. `lag_s` returns the longest time within a period for which the process of the clients did not run."""
        self._ledger, self._kinds, self._hold_s, self._lag_s = ledger, kinds, hold_s, lag_s
        self._connections: dict[str, list[Attempt]] = collections.defaultdict(list)
        for attempt in ledger.attempts:
            if attempt.is_accepted:
                self._connections[attempt.client_id].append(attempt)
        self._wills = {will.attempt: will for will in ledger.wills}

    def findings(self) -> Iterator[Finding]:
        """Judges a site that has settled: all clients have had the time to return, and all wills to be published."""
        for delivery in self._ledger.deliveries:
            if delivery.is_acknowledged and not delivery.has_arrived and self.is_owed(delivery):
                yield Finding(Harm.LOST_MESSAGE, delivery.attempt.client_id, "to it" if delivery.is_to_client else "from it")
        for will in self._ledger.wills:
            if late_s := self.lateness_s(will):
                yield Finding(Harm.LATE_WILL, will.attempt.client_id, f"{late_s:.2f} s after its birth message")
        for attempt in self._ledger.attempts:
            if attempt.is_dropped and not self._has_missed_ping(attempt):
                yield from self._judge_close(attempt)

    def is_owed(self, delivery: Delivery) -> bool:
        """Whether a plain close lets this acknowledged message reach its client, or the other member of its share group."""
        attempt, kind = delivery.attempt, self._kinds[delivery.attempt.client_id]
        assert delivery.acknowledged_at is not None
        if not delivery.is_to_client:
            return True
        if attempt.ended_at is None or delivery.acknowledged_at < self._earliest(attempt.ended_at):
            return True
        is_in_flight = any(
            each.ended_at and self._earliest(each.ended_at) <= delivery.acknowledged_at and delivery.sent_at <= each.ended_at + DOUBT_S
            for each in self._connections[attempt.client_id]
        )
        if not kind.keeps_session:
            return kind.shares and not is_in_flight
        is_resumed = any(later.broker == attempt.broker for later in self.later(attempt))
        if kind.qos == 0 and (is_in_flight or delivery.sent_at <= attempt.ended_at + self._first_message_s(attempt) + DOUBT_S):
            return False
        return is_resumed

    def lateness_s(self, will: Will) -> float:
        """Returns how long a will came after the birth message of another connection; 0 if it did not, or if that is a listed cost."""
        attempt, kind = will.attempt, self._kinds[will.attempt.client_id]
        if kind.changes_id and not kind.retains:
            return 0.0
        # One attempt reaches two brokers if the first does not answer in time.
        for other in [attempt, *self.later(attempt)] if attempt.broker != will.broker else self.later(attempt):
            if other.born_at and (will.at if other.broker == will.broker else self._earliest(will.at)) > other.born_at:
                return 0.0 if self._is_only_delayed(will, other.born_at) else will.at - other.born_at
        return 0.0

    def must_cancel_will(self, attempt: Attempt) -> bool:
        """Whether a closed connection was to be held, and its client was back in time with the same id and password."""
        kind, later = self._kinds[attempt.client_id], self.later(attempt)
        assert attempt.ended_at is not None
        ends_by_message = kind.keeps_session and kind.talks and kind.qos == 0
        if not kind.has_will or attempt.has_joined_group or ends_by_message or kind.changes_id or kind.changes_password:
            return False
        return bool(later) and (later[0].accepted_at or math.inf) < self._earliest(attempt.ended_at) + self._hold_s

    def was_held(self, attempt: Attempt) -> bool:
        """Whether the will of a closed connection came later than after a plain close, or not at all."""
        kind, will, later = self._kinds[attempt.client_id], self._wills.get(attempt), self.later(attempt)
        assert attempt.ended_at is not None
        if not kind.has_will or kind.will_delay_s:
            return False
        due = attempt.ended_at + PLAIN_WILL_S + self._lag_s(attempt.ended_at, attempt.ended_at + PLAIN_WILL_S)
        if will:
            return will.at > due
        # mosquitto publishes no will if a kept session is taken over.
        return not (kind.keeps_session and later and later[0].opened_at < due)

    def later(self, attempt: Attempt) -> list[Attempt]:
        """Returns the connections of the same client that followed."""
        return [other for other in self._connections[attempt.client_id] if other.number > attempt.number]

    def _judge_close(self, attempt: Attempt) -> Iterator[Finding]:
        client_id, kind, will = attempt.client_id, self._kinds[attempt.client_id], self._wills.get(attempt)
        yield Finding(Harm.CLOSED, client_id, f"by instance {attempt.instance}")
        if attempt.has_received_disconnect:
            yield Finding(Harm.DISCONNECT, client_id)
        if not self.later(attempt):
            if kind.away_s != math.inf:
                yield Finding(Harm.ABSENT, client_id)
            if kind.has_will and not will:
                yield Finding(Harm.MISSING_WILL, client_id)
        if not self._hold_s and self.was_held(attempt):
            yield Finding(Harm.HELD_WILL, client_id)
        if will and attempt.ended_at and self.must_cancel_will(attempt):
            yield Finding(Harm.FALSE_WILL, client_id, f"{will.at - attempt.ended_at:.2f} s after the close")

    def _has_missed_ping(self, attempt: Attempt) -> bool:
        """Whether the clients did not run for a whole keep-alive before a connection ended. Then its broker has closed it."""
        keep_alive_s, ended_at = self._kinds[attempt.client_id].keep_alive_s, attempt.ended_at or math.inf
        return 0 < keep_alive_s < self._lag_s(ended_at - keep_alive_s, ended_at)

    def _is_only_delayed(self, will: Will, back_at: float) -> bool:
        """Whether a will's own delay has put it after the return: the delay began with the close, or with a hold that had run out.

        The time of the will itself shows little, because mosquitto lets a delayed will wait for others that are due later.
        """
        attempt = will.attempt
        if not self._kinds[attempt.client_id].will_delay_s or attempt.ended_at is None:
            return False
        closed_at = self._earliest(attempt.closed_at or will.at)
        if back_at > self._earliest(attempt.ended_at) + self._hold_s:
            return closed_at < back_at
        return closed_at < attempt.ended_at + self._first_message_s(attempt)

    def _first_message_s(self, attempt: Attempt) -> float:
        """Returns how long after the close a message with QoS 0 has ended the hold of a kept session; 0 if none has."""
        kind, ended_at = self._kinds[attempt.client_id], attempt.ended_at or math.inf
        if not (self._hold_s and kind.has_will and kind.keeps_session and kind.qos == 0) or attempt.has_joined_group:
            return 0.0
        lost = (each for each in self._ledger.deliveries if each.attempt is attempt and each.is_to_client and not each.has_arrived)
        return next((each.sent_at - ended_at for each in lost if each.sent_at > ended_at), 0.0)

    def _earliest(self, noticed_at: float) -> float:
        """Returns the earliest time at which something may have happened."""
        return noticed_at - DOUBT_S - self._lag_s(noticed_at - DOUBT_S, noticed_at)


def worse(candidate: list[Finding], reference: list[Finding]) -> list[Finding]:
    """Returns the harm that clients have suffered more often than their twins behind the reference. It excuses no false will."""
    allowed = collections.Counter((each.harm, each.client_id) for each in reference if each.harm != Harm.FALSE_WILL)
    excess = []
    for finding in candidate:
        allowed[finding.harm, finding.client_id] -= 1
        if allowed[finding.harm, finding.client_id] < 0:
            excess.append(finding)
    return excess
