import pytest

from ..ledger import WILL, Attempt, Ledger, presence_payload


@pytest.fixture
def ledger():
    return Ledger()


def connect(ledger: Ledger, instance: int = 0, broker: int = 0) -> Attempt:
    attempt = ledger.begin_attempt("meter", instance)
    attempt.accepted_at = 1.0
    ledger.record_presence(broker, presence_payload("online", attempt))
    return attempt


def lose_with_a_message(ledger: Ledger, attempt: Attempt) -> tuple[int, int]:
    ledger.begin_delivery(attempt)[0].acknowledge()
    attempt.ended_at = 2.0
    return ledger.dropped(), ledger.undelivered()


def test_a_kill_excuses_the_connections_of_that_broker(ledger):
    attempt = connect(ledger, broker=1)
    ledger.record_broker_killed(1)
    assert lose_with_a_message(ledger, attempt) == (0, 0)


def test_a_kill_excuses_the_connections_of_that_instance(ledger):
    attempt = connect(ledger, instance=1)
    ledger.record_instance_killed(1)
    assert lose_with_a_message(ledger, attempt) == (0, 0)


def test_a_kill_elsewhere_excuses_nothing(ledger):
    attempt = connect(ledger)
    ledger.record_broker_killed(1)
    ledger.record_instance_killed(1)
    assert lose_with_a_message(ledger, attempt) == (1, 1)


def test_a_later_kill_excuses_nothing(ledger):
    lose_with_a_message(ledger, connect(ledger))
    ledger.record_broker_killed(0)
    ledger.record_instance_killed(0)
    assert (ledger.dropped(), ledger.undelivered()) == (1, 1)


def test_only_an_acknowledged_message_can_be_lost(ledger):
    delivery, payload = ledger.begin_delivery(connect(ledger), size=100)
    assert (ledger.undelivered(), ledger.in_flight()) == (0, 1)
    delivery.acknowledge()
    assert (ledger.undelivered(), ledger.in_flight()) == (1, 1)
    ledger.record_arrival(payload)
    assert (ledger.undelivered(), ledger.in_flight()) == (0, 0)


def test_a_will_after_the_return_to_another_broker_is_the_last_value(ledger):
    first = connect(ledger, broker=0)
    connect(ledger, broker=1)
    ledger.record_presence(0, presence_payload("offline", first))
    assert ledger.presence["meter"][0] == "offline"


def test_a_late_will_of_a_killed_instance_is_not(ledger):
    first = connect(ledger, instance=0)
    ledger.record_instance_killed(0)
    connect(ledger, instance=1, broker=1)
    ledger.record_presence(0, presence_payload("offline", first))
    assert ledger.presence["meter"][0] == "online"


def test_the_end_of_a_connection_is_not_taken_for_that_of_one_before_the_brokers_death(ledger):
    before = connect(ledger)
    ledger.record_broker_killed(0)
    # Its birth message is sent before the backend is back.
    after = ledger.begin_attempt("meter", 0)
    ledger.record_close(0, after.connect_id)
    ledger.record_presence(0, presence_payload(WILL, after))
    assert before.closed_at is None and after.closed_at is not None
