"""What happens to a site, as data: its layout and a list of steps. Instances and brokers are numbered from 0."""

from dataclasses import dataclass

from .mqtt import Version
from .stream import Transport

# Above tidegate's `join_timeout`, as its manual requires.
USUAL_PATIENCE_S = 30.0


@dataclass(frozen=True)
class Zones:
    """The number of the zone of each instance and of each broker. Only tidegate knows of them."""

    instances: tuple[int, ...]
    brokers: tuple[int, ...]
    # tidegate's `zones.above`, which is 5 % by default.
    above_percent: int = 5

    def __str__(self) -> str:
        return f"zones of the instances: {'/'.join(map(str, self.instances))}, of the brokers: {'/'.join(map(str, self.brokers))}"


@dataclass(frozen=True)
class Layout:
    instances: int
    # Of each broker, at the start.
    weights: tuple[int, ...]
    # Adds a pool with one more broker, as the fallback.
    has_spare: bool = False
    # The brokers share their sessions, because they are the listeners of one mosquitto.
    is_cluster: bool = False
    # For planned closes: short times for all that precedes a close, and listeners for all transports. With None, the settings are the
    # defaults. A number above 0 is also written as tidegate's `goodbye.hold`.
    hold_s: int | None = None
    # With `hold_s`: the clients of a broker that is down are closed, and those that an upgrade leaves in tidegate's old process.
    closes_on_down: bool = False
    drains_old_process: bool = False
    zones: Zones | None = None

    def __str__(self) -> str:
        brokers = f"{len(self.weights)}{' and a spare' if self.has_spare else ''}{' in one cluster' if self.is_cluster else ''}"
        text = f"instances: {self.instances}, brokers: {brokers}, weights: {'/'.join(map(str, self.weights))}"
        return f"{text}, {self.zones}" if self.zones else text


@dataclass(frozen=True)
class ClientKind:
    has_will: bool = False
    keep_alive_s: int = 60
    # The pause after a connection has ended or an attempt has failed.
    retry_s: float = 1.0
    # Sends and receives messages all the time. Other clients are silent, but for a ping shortly before their keep-alive runs out.
    talks: bool = False
    # Gets a backlog of messages, and reads two a second until the script ends.
    reads_slowly: bool = False
    version: Version = Version.V3_1_1
    transport: Transport = Transport.TCP
    # Its address, if that matters.
    source: str | None = None
    # Of its will and its birth message.
    retains: bool = True
    will_delay_s: int = 0
    # It does not subscribe again if the broker has its session.
    keeps_session: bool = False
    # With each attempt.
    changes_id: bool = False
    changes_password: bool = False
    # Of its subscription: whether it is shared, and its QoS.
    shares: bool = False
    qos: int = 1
    # Replaces `retry_s` after the other side has closed a connection. Infinite if it never comes back.
    away_s: float | None = None
    # How long it leaves its socket open after that.
    lingers_s: float = 0.0
    # How long it waits for a CONNACK before it closes the connection and tries again. Once it has been in, it has the usual patience:
    # a kill brings so many clients back at once that a busy machine would outlast a short one.
    patience_s: float = USUAL_PATIENCE_S
    # See `SetLogins`.
    is_slow_user: bool = False
    has_wrong_password: bool = False
    # It leaves for good after so many attempts.
    attempts_max: int | None = None

    def __str__(self) -> str:
        words = [
            "slow reader" if self.reads_slowly else "talking" if self.talks else "silent",
            ("will" if self.retains else "will without retain") if self.has_will else "no will",
            self.will_delay_s and f"will delay {self.will_delay_s} s",
            self.version != Version.V3_1_1 and str(self.version),
            self.transport != Transport.TCP and self.transport.name,
            self.keeps_session and "kept session",
            self.changes_id and "new id",
            self.changes_password and "new password",
            self.shares and "shared subscription",
            self.qos != 1 and f"QoS {self.qos}",
            f"keep-alive {self.keep_alive_s} s",
            f"retry after {self.retry_s} s" if self.away_s is None else f"away for {self.away_s} s",
            self.lingers_s and f"closes {self.lingers_s} s late",
            self.patience_s != USUAL_PATIENCE_S and f"waits {self.patience_s:g} s for a CONNACK",
            self.is_slow_user and "slow user",
            self.has_wrong_password and "wrong password",
            self.attempts_max and f"leaves after {self.attempts_max} attempts",
        ]
        return ", ".join(word for word in words if word)


@dataclass(frozen=True)
class Arrive:
    """A lot of clients begins to connect, to the instances in turn. The next step does not wait for them."""

    count: int
    instances: tuple[int, ...]
    kind: ClientKind
    over_s: float = 0.0

    def __str__(self) -> str:
        pace = f"over {self.over_s} s" if self.over_s else "at once"
        return f"{self.count} arrive {pace} at instance {'+'.join(map(str, self.instances))} ({self.kind})"


@dataclass(frozen=True)
class Leave:
    """A share of the clients of some brokers leaves.

    It names no clients, because behind each tier they are on other brokers, and chance would decide the balance.
    """

    percent: int
    brokers: tuple[int, ...]
    is_orderly: bool

    def __str__(self) -> str:
        how = "with" if self.is_orderly else "without"
        return f"{self.percent} % of the clients of broker {'+'.join(map(str, self.brokers))} leave {how} a DISCONNECT"


@dataclass(frozen=True)
class Pause:
    seconds: float

    def __str__(self) -> str:
        return f"pause of {self.seconds} s"


@dataclass(frozen=True)
class KillBroker:
    broker: int

    def __str__(self) -> str:
        return f"broker {self.broker} is killed"


@dataclass(frozen=True)
class StartBroker:
    broker: int

    def __str__(self) -> str:
        return f"broker {self.broker} starts"


@dataclass(frozen=True)
class StallBroker:
    """The next step does not wait for the end of the stall."""

    broker: int
    seconds: float

    def __str__(self) -> str:
        return f"broker {self.broker} stalls for {self.seconds} s"


@dataclass(frozen=True)
class SuspendListener:
    """A broker takes no new connections, and goes on serving its clients."""

    broker: int
    # Then its kernel drops each SYN, as when the broker is out of open files. Otherwise the listener is closed, and a SYN gets a reset.
    is_queue_full: bool

    def __str__(self) -> str:
        return f"broker {self.broker} keeps its clients, and its {'listen queue is full' if self.is_queue_full else 'listener is closed'}"


@dataclass(frozen=True)
class ResumeListener:
    broker: int

    def __str__(self) -> str:
        return f"broker {self.broker} takes new connections again"


@dataclass(frozen=True)
class SetLogins:
    """How the brokers treat the CONNECTs that they read from now on. The defaults are in force at the start."""

    # How long a login takes.
    seconds: float = 0.0
    # Otherwise only the logins of slow users take that long.
    is_for_all: bool = True
    # The whole cluster does one of these logins at a time. Otherwise their time does not depend on the load.
    is_queue: bool = False
    # Otherwise a wrong password gets a CONNACK with an error.
    closes_at_wrong_password: bool = False

    def __str__(self) -> str:
        text = f"logins{'' if self.is_for_all else ' of slow users'} take {f'{self.seconds:g} s' if self.seconds else 'no time'}"
        if self.is_queue:
            text += " each, in one queue"
        if self.closes_at_wrong_password:
            text += ", and brokers close without a CONNACK at a wrong password"
        return text


@dataclass(frozen=True)
class KillInstance:
    instance: int

    def __str__(self) -> str:
        return f"instance {self.instance} is killed"


@dataclass(frozen=True)
class StartInstance:
    instance: int

    def __str__(self) -> str:
        return f"instance {self.instance} starts"


@dataclass(frozen=True)
class SetDrained:
    broker: int
    is_drained: bool

    def __str__(self) -> str:
        return f"the operator {'drains' if self.is_drained else 'undrains'} broker {self.broker}"


@dataclass(frozen=True)
class SetWeight:
    broker: int
    weight: int

    def __str__(self) -> str:
        return f"the operator gives broker {self.broker} the weight {self.weight}"


@dataclass(frozen=True)
class Reload:
    def __str__(self) -> str:
        return "the operator reloads all instances"


@dataclass(frozen=True)
class Check:
    """Waits until the site has settled, and measures it."""

    after: str
    # Slow readers catch up first.
    is_last: bool = False

    def __str__(self) -> str:
        return f"check: {self.after}"


Step = (
    Arrive
    | Leave
    | Pause
    | KillBroker
    | StartBroker
    | StallBroker
    | SuspendListener
    | ResumeListener
    | SetLogins
    | KillInstance
    | StartInstance
    | SetDrained
    | SetWeight
    | Reload
    | Check
)


@dataclass(frozen=True)
class Script:
    layout: Layout
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        return "\n".join([str(self.layout), *(f"{'  ' if isinstance(step, Check) else '    '}{step}" for step in self.steps)])
