"""The four outcomes at a check, and the rules by which one site is worse than another. No I/O.

Behind each tier, other clients are on a broker when it fails. So harm is measured against what really happened at each site, and the
amounts are compared. Counts have no tolerance, because a check waits for them. docs/why.md describes the method for users.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

# What tidegate may make a client wait for `join_rate`. It is also what one lost SYN costs.
WAIT_TOLERANCE_S = 1.0


@dataclass(frozen=True)
class Balance:
    """By broker: its clients, those of them that were there at the previous check, and its weight, which is 0 if it takes no clients."""

    counts: Sequence[int]
    kept: Sequence[int]
    weights: Sequence[int]
    # New clients that waited out `connack_timeout` at a stalled broker and were served by another one: for each, those two brokers.
    moved: Sequence[tuple[int, int]] = ()

    @property
    def spread(self) -> float:
        loads = self._loads(self.counts)
        return max(loads) - min(loads)

    @property
    def unexcused_spread(self) -> float:
        """The spread with the moved clients counted where they waited, if that is less. Their move is a documented exception."""
        counts = list(self.counts)
        for stalled, serving in self.moved:
            counts[stalled] += 1
            counts[serving] -= 1
        return min(self.spread, replace(self, counts=counts).spread)

    @property
    def mean(self) -> float:
        loads = self._loads(self.counts)
        return sum(loads) / len(loads)

    @property
    def best_spread(self) -> float:
        """The spread if each new connection had gone to the broker with the fewest."""
        counts = list(self.kept)
        eligible = [broker for broker, weight in enumerate(self.weights) if weight]
        for _ in range(sum(self.counts) - sum(self.kept)):
            counts[min(eligible, key=lambda broker: (counts[broker] + 0.5) / self.weights[broker])] += 1
        loads = self._loads(counts)
        return max(loads) - min(loads)

    @property
    def misplaced(self) -> int:
        """New connections on brokers that take no clients."""
        return sum(count - kept for count, kept, weight in zip(self.counts, self.kept, self.weights, strict=True) if not weight)

    def _loads(self, counts: Sequence[int]) -> list[float]:
        """Connections by weight, scaled so that one connection counts as 1 on the broker with the smallest weight."""
        unit = min(weight for weight in self.weights if weight)
        return [count * unit / weight for count, weight in zip(counts, self.weights, strict=True) if weight]


@dataclass(frozen=True)
class Outcomes:
    """What a site has measured since the previous check."""

    balance: Balance
    messages_acknowledged: int = 0
    # Known at the last check, when nothing is under way any more.
    messages_lost: int = 0
    wrong_presence: int = 0
    dropped: int = 0
    absent: int = 0
    longest_wait_s: float = 0.0
    # How long the script itself could keep a client waiting: a broker stalled, or no instance ran.
    outage_s: float = 0.0


@dataclass(frozen=True)
class Comparison:
    """Two sites at the same check."""

    candidate: Outcomes
    reference: Outcomes
    instances: int
    # The longest time for which the process of the clients did not run.
    lag_s: float = 0.0

    @property
    def spread_bound(self) -> float:
        """The reference's spread, plus 1 % of the mean or one connection for each instance, which may each round differently.

        An uneven reference can be lucky: its fullest broker is drained, or gets a higher weight. No balancer can close the resulting gap
        without arrivals. So the best placement of the candidate's new connections takes the reference's place where it is less even.
        """
        balance = self.candidate.balance
        return max(self.reference.balance.spread, balance.best_spread) + max(0.01 * balance.mean, self.instances)

    @property
    def wait_bound_s(self) -> float:
        """Chance decides whether one of a few clients meets a stalled broker. So the outage takes the reference's place if it is longer."""
        return max(self.reference.longest_wait_s, self.candidate.outage_s) + WAIT_TOLERANCE_S + self.lag_s

    def worse(self) -> list[str]:
        """Returns a line for each way in which the candidate is worse."""
        candidate, reference = self.candidate, self.reference
        limits: list[tuple[str, float, float]] = [
            ("balance: spread", candidate.balance.unexcused_spread, self.spread_bound),
            ("balance: new clients on a drained broker", candidate.balance.misplaced, reference.balance.misplaced),
            ("messages: lost", candidate.messages_lost, reference.messages_lost),
            ("presence: wrong", candidate.wrong_presence, reference.wrong_presence),
            ("clients: dropped", candidate.dropped, reference.dropped),
            ("clients: absent", candidate.absent, reference.absent),
            ("clients: longest wait in s", candidate.longest_wait_s, self.wait_bound_s),
        ]
        # Loads are fractions, so equal values can differ by rounding.
        return [f"{what} {round(value, 2):g}, at most {round(limit, 2):g}" for what, value, limit in limits if value > limit + 1e-9]
