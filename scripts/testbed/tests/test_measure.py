import math

from ..balance import Diverted
from ..ledger import Answer, Attempt, Ledger, Login
from ..measure import count_logins, diversion, largest_burst, wait_of
from ..outcomes import Logins
from ..script import ClientKind

SILENCES = {0: [(15.0, 30.0)], 1: [], 2: []}


def attempt(at: float, *logins: Login, accepted_at: float | None = None, began_at: float | None = None) -> Attempt:
    made = Attempt(0, "meter", 0, opened_at=at, sent_at=at, accepted_at=accepted_at, logins=list(logins))
    if accepted_at is not None:
        made.broker, made.whole_wait_s = logins[-1].broker, accepted_at - (began_at or at)
    return made


def login(broker: int, received_at: float, answered_at: float | None = None, answer: Answer = Answer.ACCEPTED) -> Login:
    return Login(broker, received_at, answered_at, answered_at, None if answered_at is None else answer)


def no_lag(_begin: float, _end: float) -> float:
    return 0.0


def test_one_more_broker_after_a_close_is_not_a_repetition() -> None:
    closed = [login(broker, 1.0 + broker, 1.5 + broker, Answer.CLOSED) for broker in range(3)]
    assert count_logins([attempt(1.0, *closed[:2])], since=0.0) == Logins(2, after_close=1)
    assert count_logins([attempt(1.0, *closed)], since=0.0) == Logins(3, after_close=1, repeated=1)


def test_a_second_connect_is_a_repetition_unless_the_first_was_closed_before() -> None:
    for first in (login(0, 1.0), login(0, 1.0, 9.0, Answer.CLOSED), login(0, 1.0, 1.0, Answer.REFUSED)):
        assert count_logins([attempt(1.0, first, login(1, 6.0, 6.0))], since=0.0) == Logins(2, repeated=1)


def test_a_login_counts_at_one_check() -> None:
    assert count_logins([attempt(1.0, login(0, 1.0, 1.0)), attempt(3.0, login(0, 3.0, 3.0))], since=2.0) == Logins(1)


def test_a_silence_begins_five_seconds_after_the_first_connect_since_an_answer() -> None:
    def silences(*logins: Login) -> list[tuple[float, float]]:
        ledger = Ledger()
        ledger.attempts = [attempt(each.received_at, each) for each in logins]
        return ledger.silences(0, 5.0)

    assert silences(login(0, 1.0, 1.0), login(0, 10.0, 30.0), login(0, 12.0, 30.5)) == [(15.0, 30.0)]
    assert silences(login(0, 10.0, 14.0)) == []
    assert silences(login(0, 10.0), login(1, 12.0, 12.0)) == [(15.0, math.inf)]
    # It is slow for one client, and answers another.
    assert silences(login(0, 10.0, 22.0), login(0, 13.0, 13.0)) == []


def test_a_client_that_arrives_in_a_silence_is_diverted() -> None:
    assert diversion([attempt(16.0, login(1, 16.0, 16.0), accepted_at=16.0)], SILENCES, no_lag) == Diverted(frozenset({0}), 1)
    assert diversion([attempt(31.0, login(1, 31.0, 31.0), accepted_at=31.0)], SILENCES, no_lag) is None


def test_a_client_that_was_kept_waiting_until_the_silence_is_not() -> None:
    assert diversion([attempt(12.0, login(1, 16.0, 16.0), accepted_at=16.0)], SILENCES, no_lag) is None


def test_a_client_whose_connect_the_silent_broker_has_is_not() -> None:
    assert diversion([attempt(16.0, login(0, 16.0), login(1, 21.0, 21.0), accepted_at=21.0)], SILENCES, no_lag) is None
    retry = attempt(16.0, login(1, 16.0, 16.0), accepted_at=16.0)
    assert diversion([attempt(11.0, login(0, 11.0)), retry], SILENCES, no_lag) is None


def test_a_client_on_another_silent_broker_is_not() -> None:
    assert diversion([attempt(16.0, login(1, 16.0, 22.0), accepted_at=22.0)], SILENCES | {1: [(15.0, 22.0)]}, no_lag) is None


def test_a_busy_machine_adds_nothing_to_a_login_or_to_the_patience_and_the_pause_of_a_client() -> None:
    given_up = attempt(1.0, login(0, 1.25))
    given_up.is_given_up, given_up.ended_at = True, 5.25
    accepted = attempt(6.25, login(1, 6.5, 12.5), accepted_at=12.75, began_at=1.0)
    wait = wait_of([given_up, accepted], ClientKind(patience_s=4.0, retry_s=1.0), lambda begin, end: end - begin, no_lag)
    assert (wait.seconds, wait.lag_s) == (11.75, 1.0)


def test_a_burst_is_measured_by_the_arrivals_and_not_by_the_answers() -> None:
    assert largest_burst(attempt(1.0, login(0, 1.0), accepted_at=1.0 + index) for index in range(80)) == 80
    assert largest_burst(attempt(1.0 + index, login(0, 1.0), accepted_at=99.0) for index in range(80)) == 1
