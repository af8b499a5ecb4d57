"""What happens to a site, as data: its layout and a list of steps. Instances and brokers are numbered from 0."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Layout:
    instances: int
    # Of each broker, at the start.
    weights: tuple[int, ...]

    def __str__(self) -> str:
        return f"instances: {self.instances}, brokers: {len(self.weights)}, weights: {'/'.join(map(str, self.weights))}"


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

    def __str__(self) -> str:
        habit = "slow reader" if self.reads_slowly else "talking" if self.talks else "silent"
        return f"{habit}, {'will' if self.has_will else 'no will'}, keep-alive {self.keep_alive_s} s, retry after {self.retry_s} s"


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
    Arrive | Leave | Pause | KillBroker | StartBroker | StallBroker | KillInstance | StartInstance | SetDrained | SetWeight | Reload | Check
)


@dataclass(frozen=True)
class Script:
    layout: Layout
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        return "\n".join([str(self.layout), *(f"{'  ' if isinstance(step, Check) else '    '}{step}" for step in self.steps)])
