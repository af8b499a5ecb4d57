"""Finds in the attempts of the clients what `outcomes` compares. No I/O."""

import bisect
import math
from collections.abc import Callable, Iterable, Mapping, Sequence

from .balance import Diverted
from .contention import SAMPLE_S
from .ledger import Answer, Attempt
from .outcomes import BURST_S, SILENT_AFTER_S, Logins, Wait
from .script import ClientKind

Period = tuple[float, float]
# A measure of `ContentionMeter`.
Lag = Callable[[float, float], float]


def count_logins(attempts: Iterable[Attempt], since: float) -> Logins:
    """Counts the CONNECTs that the brokers received after a time, and the attempts with one that have ended since."""
    total = after_close = repeated = cut = given_up = 0
    for attempt in attempts:
        for index, login in enumerate(attempt.logins):
            if login.received_at <= since:
                continue
            total += 1
            first = attempt.logins[0]
            if index == 1 and first.answer == Answer.CLOSED and first.answered_at is not None and first.answered_at <= login.received_at:
                after_close += 1
            elif index:
                repeated += 1
        if attempt.logins and attempt.ended_at is not None and attempt.ended_at > since:
            cut += attempt.is_cut and not attempt.client_has_left
            given_up += attempt.is_given_up
    return Logins(total, after_close, repeated, cut, given_up)


def diversion(attempts: Sequence[Attempt], silences: Mapping[int, Sequence[Period]], lag_s: Lag) -> Diverted | None:
    """Returns whether a client was diverted, given its attempts since the previous check and the silences of each broker.

    Only its arrival counts. A client that came earlier and was kept waiting until a broker fell silent is not diverted.
    """
    latest = attempts[-1]
    if latest.sent_at is None or latest.broker is None:
        return None
    # On a busy machine, the node has noticed its oldest CONNECT late, and the balancer notices this client and the node's answer late.
    silent = {
        broker
        for broker, periods in silences.items()
        for begin, end in periods
        if begin - _lag_around_s(begin - SILENT_AFTER_S, lag_s) - _lag_around_s(latest.sent_at, lag_s) <= latest.sent_at
        and latest.sent_at <= end + _lag_around_s(end, lag_s)
    }
    if latest.broker in silent:
        return None
    silent -= {login.broker for attempt in attempts for login in attempt.logins}
    return Diverted(frozenset(silent), latest.broker) if silent else None


def wait_of(attempts: Sequence[Attempt], kind: ClientKind, lag_s: Lag, longest_pause_s: Lag) -> Wait:
    """Returns the wait of a client, given its attempts up to the accepted one.

    The machine adds nothing to the times that the script dictates: a stall, a login, the client's patience and its pause.
    """
    accepted = attempts[-1]
    assert accepted.accepted_at is not None, "only an accepted attempt has a wait"
    began_at = _began_at(accepted)
    dictated: list[Period] = []
    for attempt in attempts:
        end = attempt.opened_at + kind.patience_s if attempt.is_given_up else math.inf
        dictated += [(login.received_at, min(login.due_at or math.inf, end)) for login in attempt.logins[-1:]]
        if attempt is not accepted and attempt.ended_at is not None:
            dictated.append((attempt.ended_at, attempt.ended_at + kind.retry_s))
    exposed, since = [], began_at
    for begin, end in dictated:
        if since <= begin < end <= accepted.accepted_at:
            exposed.append((since, begin))
            since = end
    exposed.append((since, accepted.accepted_at))
    pause_s = max(longest_pause_s(*period) for period in exposed)
    return Wait(accepted.whole_wait_s, sum(lag_s(*period) for period in exposed), pause_s, kind.is_slow_user)


def largest_burst(attempts: Iterable[Attempt]) -> int:
    """Returns the most clients that began to wait within `BURST_S`, given their accepted attempts."""
    times = sorted(map(_began_at, attempts))
    return max((bisect.bisect_right(times, time + BURST_S) - index for index, time in enumerate(times)), default=0)


def _lag_around_s(time: float, lag_s: Lag) -> float:
    return lag_s(time - SAMPLE_S, time + SAMPLE_S)


def _began_at(attempt: Attempt) -> float:
    assert attempt.accepted_at is not None, "only an accepted attempt has a wait"
    return attempt.accepted_at - attempt.whole_wait_s
