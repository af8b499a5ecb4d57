import unittest

from ..ledger import Attempt, Ledger, presence_payload


class LedgerTest(unittest.TestCase):
    def setUp(self) -> None:
        self.ledger = Ledger()

    def connect(self, instance: int = 0, broker: int = 0) -> Attempt:
        attempt = self.ledger.begin_attempt("meter", instance)
        attempt.accepted_at = 1.0
        self.ledger.record_presence(broker, presence_payload("online", attempt))
        return attempt

    def lose_with_a_message(self, attempt: Attempt) -> tuple[int, int]:
        self.ledger.begin_delivery(attempt)[0].acknowledge()
        attempt.ended_at = 2.0
        return self.ledger.dropped(), self.ledger.undelivered()

    def test_a_kill_excuses_the_connections_of_that_broker(self) -> None:
        attempt = self.connect(broker=1)
        self.ledger.record_broker_killed(1)
        self.assertEqual(self.lose_with_a_message(attempt), (0, 0))

    def test_a_kill_excuses_the_connections_of_that_instance(self) -> None:
        attempt = self.connect(instance=1)
        self.ledger.record_instance_killed(1)
        self.assertEqual(self.lose_with_a_message(attempt), (0, 0))

    def test_a_kill_elsewhere_excuses_nothing(self) -> None:
        attempt = self.connect()
        self.ledger.record_broker_killed(1)
        self.ledger.record_instance_killed(1)
        self.assertEqual(self.lose_with_a_message(attempt), (1, 1))

    def test_a_later_kill_excuses_nothing(self) -> None:
        self.lose_with_a_message(self.connect())
        self.ledger.record_broker_killed(0)
        self.ledger.record_instance_killed(0)
        self.assertEqual((self.ledger.dropped(), self.ledger.undelivered()), (1, 1))

    def test_only_an_acknowledged_message_can_be_lost(self) -> None:
        delivery, payload = self.ledger.begin_delivery(self.connect(), size=100)
        self.assertEqual((self.ledger.undelivered(), self.ledger.in_flight()), (0, 1))
        delivery.acknowledge()
        self.assertEqual((self.ledger.undelivered(), self.ledger.in_flight()), (1, 1))
        self.ledger.record_arrival(payload)
        self.assertEqual((self.ledger.undelivered(), self.ledger.in_flight()), (0, 0))

    def test_a_will_after_the_return_to_another_broker_is_the_last_value(self) -> None:
        first = self.connect(broker=0)
        self.connect(broker=1)
        self.ledger.record_presence(0, presence_payload("offline", first))
        self.assertEqual(self.ledger.presence["meter"][0], "offline")

    def test_a_late_will_of_a_killed_instance_is_not(self) -> None:
        first = self.connect(instance=0)
        self.ledger.record_instance_killed(0)
        self.connect(instance=1, broker=1)
        self.ledger.record_presence(0, presence_payload("offline", first))
        self.assertEqual(self.ledger.presence["meter"][0], "online")
