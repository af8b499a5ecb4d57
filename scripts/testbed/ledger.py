"""The record of a site's connections, messages and wills, from which its outcomes are computed. No I/O."""

import bisect
import datetime
import enum
import math
import time
from dataclasses import dataclass, field

# The values of a presence topic.
BIRTH, WILL = "online", "offline"


class Answer(enum.Enum):
    """How a broker ends a login."""

    ACCEPTED = enum.auto()
    REFUSED = enum.auto()
    # Without a CONNACK.
    CLOSED = enum.auto()


@dataclass(eq=False)
class Login:
    """A CONNECT that has reached a node of a `cluster`. Times are those of the monotonic clock."""

    broker: int
    # Also if the node was stalled, and read it later.
    received_at: float
    # When the script lets the node answer: after its stall, and after the time of a login.
    due_at: float | None = None
    answered_at: float | None = None
    answer: Answer | None = None
    # The cluster ended the connection while the balancer still had it open.
    is_closed_by_cluster: bool = False


@dataclass(eq=False)
class Attempt:
    """One try of a client to connect, and the connection that it becomes. Times are those of the monotonic clock."""

    number: int
    client_id: str
    instance: int
    # Known once the client's birth message has arrived there.
    broker: int | None = None
    # The client id in its CONNECT, which some clients change.
    connect_id: str = ""
    opened_at: float = 0.0
    # When the client sent its CONNECT.
    sent_at: float | None = None
    accepted_at: float | None = None
    # When the backend received its birth message.
    born_at: float | None = None
    ended_at: float | None = None
    # When its broker saw the end, if that is recorded. A will delay counts from here.
    closed_at: float | None = None
    # To the CONNACK, from the start of the failed attempts before it.
    whole_wait_s: float = 0.0
    # Only the nodes of a `cluster` record them.
    logins: list[Login] = field(default_factory=list)
    # The client's patience ended before the CONNACK.
    is_given_up: bool = False
    has_joined_group: bool = False
    has_received_disconnect: bool = False
    client_has_left: bool = False
    instance_was_killed: bool = False
    killed_brokers: set[int] = field(default_factory=set)

    @property
    def is_accepted(self) -> bool:
        return self.accepted_at is not None

    @property
    def has_ended(self) -> bool:
        return self.ended_at is not None

    @property
    def is_dropped(self) -> bool:
        """Whether the connection has ended although its client, its instance and its broker were there."""
        return self.is_accepted and self.has_ended and not self.is_cut

    @property
    def is_taken_over(self) -> bool:
        """Whether the cluster has closed it. Unless its client has left, a takeover is the only reason for that."""
        return any(login.is_closed_by_cluster and login.broker == self.accepted_by for login in self.logins)

    @property
    def accepted_by(self) -> int | None:
        """The node that serves it. A balancer that sends a CONNECT twice has left the first node."""
        return next((login.broker for login in reversed(self.logins) if login.answer == Answer.ACCEPTED), None)

    @property
    def is_cut(self) -> bool:
        """Whether it ends by an event that ends it behind any balancer."""
        broker_was_killed = bool(self.killed_brokers) if self.broker is None else self.broker in self.killed_brokers
        return self.client_has_left or self.instance_was_killed or broker_was_killed


@dataclass
class Delivery:
    """A message that its broker acknowledges, to or from a client."""

    # The client's latest connection at the time.
    attempt: Attempt
    is_to_client: bool
    sent_at: float
    acknowledged_at: float | None = None
    has_arrived: bool = False

    @property
    def is_acknowledged(self) -> bool:
        return self.acknowledged_at is not None

    def acknowledge(self) -> None:
        self.acknowledged_at = time.monotonic()


@dataclass(frozen=True)
class Will:
    """A will that the backend has received."""

    attempt: Attempt
    broker: int
    at: float


class Ledger:
    def __init__(self) -> None:
        self.attempts: list[Attempt] = []
        self.deliveries: list[Delivery] = []
        self._forgotten = 0
        # By broker and the client id of its CONNECT: the latest connection, until its end is recorded.
        self._open: dict[tuple[int, str], Attempt] = {}
        # Connections that ended before their birth message. Only a will shows which attempt that was.
        self._closed_unborn: dict[tuple[int, str], float] = {}
        self.wills: list[Will] = []
        # By client id: the last retained value of its will topic on any broker, and the attempt that it stems from.
        self.presence: dict[str, tuple[str, Attempt]] = {}

    def __str__(self) -> str:
        """Lists the connections and wills in the order of time, with the clock of the logs."""
        events = [(will.at, will.attempt, f"will on broker {will.broker}") for will in self.wills]
        for each in self.attempts:
            events += [(each.accepted_at, each, "accepted"), (each.born_at, each, f"birth on broker {each.broker}")]
            events.append((each.ended_at, each, "ended" if each.is_accepted else "given up" if each.is_given_up else "failed"))
            for login in each.logins:
                events.append((login.received_at, each, f"CONNECT at broker {login.broker}"))
                if login.answer:
                    events.append((login.answered_at, each, f"{login.answer.name.lower()} by broker {login.broker}"))
        return "".join(
            f"{log_time(at)} {attempt.client_id}, attempt {attempt.number} at instance {attempt.instance}: {what}\n"
            for at, attempt, what in sorted((event for event in events if event[0]), key=lambda event: event[0])
        )

    def begin_attempt(self, client_id: str, instance: int) -> Attempt:
        self.attempts.append(Attempt(len(self.attempts), client_id, instance, opened_at=time.monotonic()))
        return self.attempts[-1]

    def begin_delivery(self, attempt: Attempt, size: int = 0, is_to_client: bool = True) -> tuple[Delivery, bytes]:
        """Returns a new delivery, and a payload that identifies it."""
        self.deliveries.append(Delivery(attempt, is_to_client, time.monotonic()))
        return self.deliveries[-1], str(self._forgotten + len(self.deliveries) - 1).encode().ljust(size)

    def record_arrival(self, payload: bytes) -> None:
        if (index := int(payload.strip()) - self._forgotten) >= 0:
            self.deliveries[index].has_arrived = True

    def forget_deliveries(self) -> None:
        """Drops the deliveries so far, once they have been judged."""
        self._forgotten += len(self.deliveries)
        self.deliveries.clear()

    def record_presence(self, broker: int, payload: bytes) -> None:
        """Records a payload of `presence_payload`, as if the brokers were one cluster with one retained value for each topic."""
        value, number = payload.decode().split()
        attempt = self.attempts[int(number)]
        if attempt.accepted_by is not None:
            broker = attempt.accepted_by
        if value == WILL:
            self.wills.append(Will(attempt, broker, time.monotonic()))
            if attempt.born_at is None:
                attempt.closed_at = self._closed_unborn.get((broker, attempt.connect_id))
        elif value == BIRTH:
            attempt.broker, attempt.born_at = broker, time.monotonic()
            self._open[broker, attempt.connect_id] = attempt
        _, latest = self.presence.get(attempt.client_id, ("", attempt))
        # A killed instance has no say in when the broker publishes the wills of its connections. If one arrives after the client's next
        # birth message, that broker was merely slower than the other.
        if not (attempt.instance_was_killed and latest.number > attempt.number):
            self.presence[attempt.client_id] = (value, attempt)

    def record_close(self, broker: int, connect_id: str) -> None:
        if attempt := self._open.pop((broker, connect_id), None):
            attempt.closed_at = time.monotonic()
        else:
            self._closed_unborn[broker, connect_id] = time.monotonic()

    def record_instance_killed(self, instance: int) -> None:
        for attempt in self.attempts:
            if attempt.instance == instance and not attempt.has_ended:
                attempt.instance_was_killed = True

    def record_broker_killed(self, broker: int) -> None:
        for attempt in self.attempts:
            if not attempt.has_ended:
                attempt.killed_brokers.add(broker)
        # It reports no end of these. Otherwise the end of the client's next connection would be taken for theirs.
        self._open = {key: attempt for key, attempt in self._open.items() if key[0] != broker}

    def silences(self, broker: int, after_s: float) -> list[tuple[float, float]]:
        """Returns the periods in which a node had answered nobody since a CONNECT that was at least `after_s` old."""
        logins = [login for attempt in self.attempts for login in attempt.logins if login.broker == broker]
        answers = [*sorted(login.answered_at for login in logins if login.answered_at is not None), math.inf]
        # By the time of an answer: the first CONNECT since the answer before it.
        oldest: dict[float, float] = {}
        for received_at in sorted(login.received_at for login in logins):
            oldest.setdefault(answers[bisect.bisect_left(answers, received_at)], received_at)
        return [(received_at + after_s, end) for end, received_at in oldest.items() if received_at + after_s < end]

    def dropped(self) -> int:
        return sum(attempt.is_dropped for attempt in self.attempts)

    def in_flight(self) -> int:
        """Counts the messages that can still arrive or be acknowledged."""
        return sum(not (each.is_acknowledged and each.has_arrived) and not each.attempt.has_ended for each in self.deliveries)

    def undelivered(self) -> int:
        """Counts the acknowledged messages that have not arrived. Those in flight on a connection that was cut are lost anywhere."""
        return sum(each.is_acknowledged and not each.has_arrived and not each.attempt.is_cut for each in self.deliveries)


def log_time(at: float) -> str:
    """Formats a time of the monotonic clock as tidegate's log does."""
    return f"{datetime.datetime.fromtimestamp(time.time() - time.monotonic() + at, datetime.UTC):%H:%M:%S.%f}"[:-3]


def presence_payload(value: str, attempt: Attempt) -> bytes:
    return f"{value} {attempt.number}".encode()
