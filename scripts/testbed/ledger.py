"""The record of a site's connections and messages, from which its outcomes are computed. No I/O."""

from dataclasses import dataclass, field


@dataclass(eq=False)
class Attempt:
    """One try of a client to connect, and the connection that it becomes."""

    number: int
    client_id: str
    instance: int
    # Known once the client's birth message has arrived there.
    broker: int | None = None
    is_accepted: bool = False
    # From its start to the CONNACK.
    wait_s: float = 0.0
    has_ended: bool = False
    client_has_left: bool = False
    instance_was_killed: bool = False
    killed_brokers: set[int] = field(default_factory=set)

    @property
    def is_cut(self) -> bool:
        """Whether it ends by an event that ends it behind any balancer."""
        broker_was_killed = bool(self.killed_brokers) if self.broker is None else self.broker in self.killed_brokers
        return self.client_has_left or self.instance_was_killed or broker_was_killed


@dataclass
class Delivery:
    """A message with QoS 1, to or from the client of a connection."""

    attempt: Attempt
    is_acknowledged: bool = False
    has_arrived: bool = False

    def acknowledge(self) -> None:
        self.is_acknowledged = True


class Ledger:
    def __init__(self) -> None:
        self.attempts: list[Attempt] = []
        self.deliveries: list[Delivery] = []
        # By client id: the last retained value of its will topic on any broker, and the attempt that it stems from.
        self.presence: dict[str, tuple[str, Attempt]] = {}
        # For each connection, the seconds from the client's first try to the CONNACK.
        self.waits_s: list[float] = []

    def begin_attempt(self, client_id: str, instance: int) -> Attempt:
        self.attempts.append(Attempt(len(self.attempts), client_id, instance))
        return self.attempts[-1]

    def begin_delivery(self, attempt: Attempt, size: int = 0) -> tuple[Delivery, bytes]:
        """Returns a new delivery, and a payload that identifies it."""
        self.deliveries.append(Delivery(attempt))
        return self.deliveries[-1], str(len(self.deliveries) - 1).encode().ljust(size)

    def record_arrival(self, payload: bytes) -> None:
        self.deliveries[int(payload.strip())].has_arrived = True

    def record_presence(self, broker: int, payload: bytes) -> None:
        """Records a payload of `presence_payload`, as if the brokers were one cluster with one retained value for each topic."""
        value, number = payload.decode().split()
        attempt = self.attempts[int(number)]
        attempt.broker = broker
        _, latest = self.presence.get(attempt.client_id, ("", attempt))
        # A killed instance has no say in when the broker publishes the wills of its connections. If one arrives after the client's next
        # birth message, that broker was merely slower than the other.
        if not (attempt.instance_was_killed and latest.number > attempt.number):
            self.presence[attempt.client_id] = (value, attempt)

    def record_instance_killed(self, instance: int) -> None:
        for attempt in self.attempts:
            if attempt.instance == instance and not attempt.has_ended:
                attempt.instance_was_killed = True

    def record_broker_killed(self, broker: int) -> None:
        for attempt in self.attempts:
            if not attempt.has_ended:
                attempt.killed_brokers.add(broker)

    def dropped(self) -> int:
        """Counts the connections that have ended although their client, their instance and their broker were there."""
        return sum(attempt.is_accepted and attempt.has_ended and not attempt.is_cut for attempt in self.attempts)

    def in_flight(self) -> int:
        """Counts the messages that can still arrive or be acknowledged."""
        return sum(not (each.is_acknowledged and each.has_arrived) and not each.attempt.has_ended for each in self.deliveries)

    def undelivered(self) -> int:
        """Counts the acknowledged messages that have not arrived. Those in flight on a connection that was cut are lost anywhere."""
        return sum(each.is_acknowledged and not each.has_arrived and not each.attempt.is_cut for each in self.deliveries)


def presence_payload(value: str, attempt: Attempt) -> bytes:
    return f"{value} {attempt.number}".encode()
