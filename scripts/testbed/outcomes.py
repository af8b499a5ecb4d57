"""The outcomes at a check, and the rules by which one site is worse than another. No I/O.

Behind each tier, other clients are on a broker when it fails. So harm is measured against what really happened at each site, and the
amounts are compared. The candidate may exceed the reference only by an `Allowance`: chance, which a second HAProxy gets as well, or an
documented exception.

Two HAProxy do not get equal results either, so the comparison allows for chance:
- The spread may be larger by 1 % of the mean, or by one connection for each instance. A gap from earlier events may remain if no placement
  of the new clients could close it.
- A wait may be longer by the time in which the test's processes were busy or waited for a CPU. That is measured for the clients of HAProxy
  (column `lag`), and a client of tidegate may add the longest pause that it has met itself. In a large burst the lag is about as long as
  the wait, so small delays show only among steady arrivals.
- Chance decides who meets a stalled broker, how many clients a kill cuts off, and who tries just before the only instance is back. A
  stalled broker may get as many clients as least connections would send there.
- A CONNECT that its client has given up may throw that client out once. Such CONNECTs and wrong passwords also leave gaps, because a
  balancer counts them for a while. With n of them behind HAProxy, the spread may be larger by three times the root of n.

Only tidegate gets the exceptions, and the output has a line for each use:
- The brokers may end less level after a stall, by the clients that arrived when the broker had answered nobody since a CONNECT that was 5 s
  old. A client whose CONNECT that broker received is never excused.
- A wait may be 20 ms longer in a tier of several instances, which agree on the brokers by claims.
- A wait may be 1 s longer in a burst above `join_rate` to a broker that had less than 80 % of its share.
- After a kill, that broker's part of the clients may wait 3 s longer, because it keeps its turn. All of them have a password.
- An attempt may cause two logins if the first broker closed without a CONNACK.
- With zones, a broker may have up to 5 % more than its share, as `above` permits.

Not compared: the 3 s for which a returning broker has to answer. Clients arrive when both tiers use it (`BROKER_BACK_S` in `generator`).
"""

import enum
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from .balance import Balance, Diverted

# The figures of the exceptions, with tidegate's default settings.
CLAIM_S = 0.02
JOIN_RATE, JOIN_WAIT_S = 1000, 1.0
SILENT_AFTER_S = 5.0
TURN_WAIT_S = 3.0
# So many more clients than its part can get the turn of a stopped broker at one instance.
TURNS_ROUNDED = 2
# The rate of a burst is measured over this time. Over a shorter one, any few clients that come together would exceed `join_rate`.
BURST_S = 0.05
# A broker is clearly emptier if it lacks this fraction of its share.
CLEARLY_EMPTIER = 0.2
# Chance exceeds so many standard deviations once in 700 times.
DEVIATIONS = 3

PERCENTILES = {"p50": 50, "p99": 99, "longest": 100}


class Allowance(enum.Enum):
    """A reason for which the candidate may exceed the reference. The values are printed."""

    ROUNDING = "rounding"
    LAG = "lag"
    LUCK = "an earlier gap, which no placement of the new clients could close"
    PASSING = "chance: where the connections were that did not stay"
    STALL = "chance: who met the stalled broker"
    TIMING = "chance: who was connected when a CONNECT that it had given up was read"
    OUTAGE = "chance: who tried just before the only instance was back"
    KILL = "chance: how many clients a kill cut off"
    PHASE = "chance: when the next check, look-up or attempt was due"
    CLAIM = "exception: a claim"
    JOIN_RATE = "exception: join_rate"
    SILENCE = "exception: later clients avoid a silent broker"
    TURN = "exception: a stopped broker keeps its turn"
    SECOND_BROKER = "exception: one more broker after a close without a CONNACK"
    ZONES = "exception: zones.above"

    @property
    def is_exception(self) -> bool:
        return self.value.startswith("exception")


@dataclass(frozen=True)
class Limit:
    """One figure of both sites. The allowances are used in their order."""

    what: str
    value: float
    reference: float
    allowances: Mapping[Allowance, float] = field(default_factory=dict)

    @property
    def bound(self) -> float:
        return self.reference + sum(self.allowances.values())

    @property
    def is_exceeded(self) -> bool:
        return _exceeds(self.value, self.bound)

    def used(self) -> dict[Allowance, float]:
        """Returns how much of each allowance the value needs."""
        used, bound = {}, self.reference
        for allowance, amount in self.allowances.items():
            if amount > 0 and _exceeds(self.value, bound):
                used[allowance] = min(amount, self.value - bound)
            bound += amount
        return used


@dataclass(frozen=True)
class Wait:
    """The time from a client's first attempt to its CONNACK."""

    seconds: float
    # What the machine can have added to it: in all, and in one piece.
    lag_s: float = 0.0
    pause_s: float = 0.0
    is_slow_user: bool = False


@dataclass(frozen=True)
class Stall:
    broker: int
    # The longest wait that it can cause: its length and, if clients gave up, their pause before the next attempt.
    wait_s: float
    # Those that began during the stall, and those of them whose CONNECT the broker received.
    attempts: int
    attempts_received: int


@dataclass(frozen=True)
class Logins:
    """The CONNECTs that the brokers have received."""

    total: int = 0
    # The second one of an attempt, after a broker had closed the first without a CONNACK.
    after_close: int = 0
    # Any other one but the first of an attempt.
    repeated: int = 0
    # Attempts with a login that a kill has ended, and those that their client gave up. Each needs another login.
    cut: int = 0
    given_up: int = 0


@dataclass(frozen=True)
class Outcomes:
    """What a site has measured since the previous check."""

    balance: Balance
    diverted: Sequence[Diverted] = ()
    messages_acknowledged: int = 0
    # Known at the last check, when nothing is under way any more.
    messages_lost: int = 0
    wrong_presence: int = 0
    # Connections that a takeover has ended, and those that have ended without any cause.
    thrown_out: int = 0
    dropped: int = 0
    absent: int = 0
    logins: Logins = Logins()
    clients_with_wrong_password: int = 0
    # One for each client that got in.
    waits: Sequence[Wait] = ()
    # By broker: the most clients that arrived within `BURST_S` and ended there.
    bursts: Sequence[int] = ()
    stall: Stall | None = None
    # For how long no instance ran, and the clients' pause before their next attempt.
    outage_s: float = 0.0
    # The part of the new clients that a broker was due when it was killed.
    killed_part: float = 0.0

    def wait_s(self, percent: int) -> float:
        return percentile([wait.seconds for wait in self.waits], percent)

    @property
    def lag_s(self) -> float:
        return max((wait.lag_s for wait in self.waits), default=0.0)


@dataclass(frozen=True)
class Comparison:
    """Two sites at the same check."""

    candidate: Outcomes
    reference: Outcomes
    instances: int
    # `zones.above` as a fraction, if the candidate has zones.
    above: float | None = None
    # The candidate is a second HAProxy, so it gets no exception.
    is_control: bool = False

    def worse(self) -> list[str]:
        """Returns a line for each way in which the candidate is worse."""
        return [f"{limit.what} {_figure(limit.value)}, at most {_figure(limit.bound)}" for limit in self.limits() if limit.is_exceeded]

    def allowed(self) -> list[str]:
        """Returns a line for each allowance that is used, but for the two that nearly every check uses."""
        return [
            f"{limit.what} {_figure(limit.value)} against {_figure(limit.reference)}, {_figure(amount)} by {allowance.value}"
            for limit in self.limits()
            if not limit.is_exceeded
            for allowance, amount in limit.used().items()
            if allowance not in (Allowance.ROUNDING, Allowance.LAG)
        ]

    def limits(self) -> Iterator[Limit]:
        candidate, reference = self.candidate, self.reference
        yield self.spread()
        if self.above is not None:
            yield self._excess(self.above)
        yield Limit("balance: new clients on a drained broker", candidate.balance.misplaced, reference.balance.misplaced)
        yield Limit("messages: lost", candidate.messages_lost, reference.messages_lost)
        yield Limit("presence: wrong", candidate.wrong_presence, reference.wrong_presence)
        yield Limit("clients: dropped", candidate.dropped, reference.dropped)
        yield Limit("clients: absent", candidate.absent, reference.absent)
        yield self._limit("clients: thrown out", candidate.thrown_out, reference.thrown_out, self._given_up_by_chance(cost=1))
        yield Limit("logins: repeated for one attempt", candidate.logins.repeated, 0)
        yield self._logins()
        groups = {"wait in s": (candidate.waits, reference.waits)}
        if any(wait.is_slow_user for wait in reference.waits):
            # The others would hide behind the slow users.
            groups["wait of quick users in s"] = (_of_quick_users(candidate.waits), _of_quick_users(reference.waits))
        for group, (waits, reference_waits) in groups.items():
            for name, percent in PERCENTILES.items():
                yield self._wait(f"{group}: {name}", percent, waits, reference_waits)

    def spread(self) -> Limit:
        """An uneven reference can be lucky: its fullest broker is drained, or gets a higher weight.

        No balancer can close the resulting gap without arrivals. So the best placement of the candidate's new connections takes the
        reference's place where it is less even.
        """
        balance, reference = self.candidate.balance, self.reference.balance.spread
        lucky = max(reference, balance.best().spread)
        in_zones = balance.widest_spread_in_zones(self.above) if self.above is not None else 0.0
        allowances = {
            Allowance.ROUNDING: self._rounding,
            Allowance.LUCK: lucky - reference,
            Allowance.PASSING: self._passing,
            Allowance.ZONES: in_zones - lucky,
            Allowance.SILENCE: balance.spread - balance.undiverted(self.candidate.diverted).spread,
        }
        return self._limit("balance: spread", balance.spread, reference, allowances)

    def _excess(self, above: float) -> Limit:
        """The spread that zones permit is that of several brokers above their shares. One alone must not use it up."""
        balance, reference = self.candidate.balance, self.reference.balance.excess
        lucky = max(reference, balance.best().excess)
        allowances = {
            Allowance.ROUNDING: self._rounding,
            Allowance.LUCK: lucky - reference,
            Allowance.PASSING: self._passing,
            Allowance.ZONES: above * balance.mean - lucky,
            Allowance.SILENCE: balance.excess - balance.undiverted(self.candidate.diverted).excess,
        }
        return self._limit("balance: above its share", balance.excess, reference, allowances)

    def _logins(self) -> Limit:
        logins, reference = self.candidate.logins, self.reference.logins
        allowances = {
            Allowance.KILL: logins.cut - reference.cut,
            # An attempt that is given up costs the login of the next one, and another after its takeover.
            **self._given_up_by_chance(cost=2),
            Allowance.SECOND_BROKER: logins.after_close,
        }
        return self._limit("logins: all", logins.total, reference.total, allowances)

    def _given_up_by_chance(self, cost: int) -> dict[Allowance, float]:
        """A CONNECT that its own client gave up throws it out behind any balancer, if it is connected by the time that is read.

        Chance decides that, and how many such CONNECTs a stalled broker has. Each of the latter has this cost.
        """
        given_up, reference = self.candidate.logins.given_up, self.reference
        allowances = {Allowance.TIMING: float(min(given_up, reference.logins.given_up) - reference.thrown_out)}
        left = max(0, given_up - reference.logins.given_up)
        for allowance, attempts in self._more_at_stalled_broker().items():
            allowances[allowance] = float(cost * min(left, attempts))
            left -= min(left, attempts)
        return allowances

    def _wait(self, what: str, percent: int, waits: Sequence[Wait], reference_waits: Sequence[Wait]) -> Limit:
        """The reference's longest lag is allowed for all waits, because in a queue the lag of one client delays all that follow.

        A wait with more lag of its own gets only its longest pause on top. On a busy machine, a tier that keeps a client waiting would
        otherwise collect enough lag to excuse that.
        """
        value_s = percentile([wait.seconds for wait in waits], percent)
        net_waits_s = [wait.seconds - min(wait.lag_s, self.reference.lag_s + wait.pause_s) for wait in waits]
        own_lag_s = value_s - percentile(net_waits_s, percent)
        reference_waits_s = [wait.seconds for wait in reference_waits]
        reference_s = bound_s = percentile(reference_waits_s, percent)
        allowances = {Allowance.LAG: max(own_lag_s, self.reference.lag_s), Allowance.OUTAGE: self.reference.outage_s - reference_s}
        # The reference's percentile, had so many more of its clients waited for so long.
        unlucky_s = sorted(reference_waits_s)
        for allowance, (clients, wait_s) in self._longer_waits(len(waits)).items():
            count = min(clients, len(unlucky_s))
            unlucky_s = sorted(unlucky_s[count:] + [wait_s] * count)
            allowances[allowance] = percentile(unlucky_s, percent) - bound_s
            bound_s = max(bound_s, percentile(unlucky_s, percent))
        allowances[Allowance.CLAIM] = CLAIM_S if self.instances > 1 else 0.0
        allowances[Allowance.JOIN_RATE] = JOIN_WAIT_S if self._has_burst_at_emptier_broker() else 0.0
        return self._limit(what, value_s, reference_s, allowances)

    def _longer_waits(self, clients: int) -> dict[Allowance, tuple[int, float]]:
        """Returns how many of the candidate's clients may wait for a broker that does not serve them, and for how long."""
        longer = {}
        if stall := self.candidate.stall:
            longer = {allowance: (attempts, stall.wait_s) for allowance, attempts in self._more_at_stalled_broker().items()}
        if part := self.reference.killed_part:
            turns = math.ceil(part * clients) + TURNS_ROUNDED * self.instances
            # The candidate may have more clients than the reference, or fewer.
            turns = math.ceil(turns * len(self.reference.waits) / max(1, clients))
            longer[Allowance.TURN] = (turns, self.reference.wait_s(100) + TURN_WAIT_S)
        return longer

    def _more_at_stalled_broker(self) -> dict[Allowance, int]:
        """Returns how many more attempts than the reference the candidate may have sent to a stalled broker.

        A balancer cannot know that a broker has just stalled. If that one is its emptiest, least connections sends all clients there.
        """
        stall, balance = self.reference.stall, self.candidate.balance
        if not stall:
            return {}
        kept = balance.kept[stall.broker]
        due = max(stall.attempts_received, balance.best(stall.attempts).counts[stall.broker] - kept)
        chance = (self._rounding + self._passing) * balance.connections_per_load(stall.broker)
        more = {Allowance.STALL: due - stall.attempts_received + math.ceil(chance)}
        if self.above is not None:
            more[Allowance.ZONES] = max(0, balance.preferring([stall.broker], self.above, stall.attempts).counts[stall.broker] - kept - due)
        return more

    def _has_burst_at_emptier_broker(self) -> bool:
        balance = self.candidate.balance
        before = balance.best(0)
        return any(
            burst > JOIN_RATE * BURST_S and balance.kept[broker] < (1 - CLEARLY_EMPTIER) * before.share(broker)
            for broker, burst in enumerate(self.candidate.bursts)
        )

    @property
    def _rounding(self) -> float:
        """One connection for each instance, which may each round differently, or 1 % of the mean."""
        return max(0.01 * self.candidate.balance.mean, self.instances)

    @property
    def _passing(self) -> float:
        """A balancer counts connections that will not stay, and they leave gaps.

        If n of them fall on the brokers by chance, the difference between two brokers has a standard deviation of at most √n. They are
        counted at the reference, so the candidate cannot widen its own bound.
        """
        return DEVIATIONS * math.sqrt(self.reference.logins.given_up + self.reference.clients_with_wrong_password)

    def _limit(self, what: str, value: float, reference: float, allowances: Mapping[Allowance, float]) -> Limit:
        granted = {each: amount for each, amount in allowances.items() if amount > 0 and not (self.is_control and each.is_exception)}
        return Limit(what, value, reference, granted)


def percentile(values: Sequence[float], percent: int) -> float:
    """Returns the smallest value that so many percent do not exceed, or 0 if there is none."""
    return sorted(values)[math.ceil(len(values) * percent / 100) - 1] if values else 0.0


def _of_quick_users(waits: Sequence[Wait]) -> list[Wait]:
    return [wait for wait in waits if not wait.is_slow_user]


def _exceeds(value: float, bound: float) -> bool:
    # Loads are fractions, so equal values can differ by rounding.
    return value > bound + 1e-9


def _figure(value: float) -> str:
    return f"{round(value, 3 if value < 10 else 1):g}"
