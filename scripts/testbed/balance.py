"""How level the brokers are at a check, and how level they would be had the new clients been placed in other ways. No I/O."""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Self


@dataclass(frozen=True)
class Diverted:
    """A client that arrived while some brokers were silent, never reached one of them, and is on a broker that was not silent."""

    silent: frozenset[int]
    broker: int


@dataclass(frozen=True)
class Balance:
    """By broker: its clients, those of them that were there at the previous check, and its weight, which is 0 if it takes no clients."""

    counts: Sequence[int]
    kept: Sequence[int]
    weights: Sequence[int]

    @property
    def new(self) -> int:
        return sum(self.counts) - sum(self.kept)

    @property
    def spread(self) -> float:
        return max(self._loads) - min(self._loads)

    @property
    def mean(self) -> float:
        """The load of each broker if all were level."""
        return self.share(self._lightest)

    @property
    def excess(self) -> float:
        """How far the fullest broker is above its share."""
        return max(self._loads) - self.mean

    @property
    def misplaced(self) -> int:
        """New connections on brokers that take no clients."""
        return sum(count - kept for count, kept, weight in zip(self.counts, self.kept, self.weights, strict=True) if not weight)

    def share(self, broker: int) -> float:
        return sum(self.counts[each] for each in self._eligible) * self.weights[broker] / sum(self.weights)

    def connections_per_load(self, broker: int) -> float:
        return self.weights[broker] / self.weights[self._lightest]

    def best(self, new: int | None = None) -> Self:
        """Returns the balance if each new connection, or each of so many, had gone to the broker with the fewest."""
        return self._filled(list(self.kept), self.new if new is None else new)

    def preferring(self, brokers: Sequence[int], above: float, new: int | None = None) -> Self:
        """As `best`, but these brokers come first, in this order, until each has its share and the fraction `above` of it."""
        left = self.new if new is None else new
        level, counts = self.best(left), list(self.kept)
        for broker in brokers:
            taken = min(left, max(0, int(level.share(broker) * (1 + above)) + 1 - counts[broker]))
            counts[broker] += taken
            left -= taken
        return self._filled(counts, left)

    def widest_spread_in_zones(self, above: float) -> float:
        """Returns the spread that zones permit: the clients prefer all brokers but one."""
        fullest_first = sorted(self._eligible, key=lambda broker: -self.kept[broker] / self.weights[broker])
        return max(self.preferring([each for each in fullest_first if each != last], above).spread for last in fullest_first)

    def undiverted(self, diverted: Sequence[Diverted]) -> Self:
        """Returns the balance with diverted clients on the silent brokers, but no more than least connections would have sent there."""
        counts, left, best = list(self.counts), list(diverted), self.best()

        def load(broker: int) -> float:
            return counts[broker] / self.weights[broker]

        for silent in self._eligible:
            movable = [each for each in left if silent in each.silent and self.weights[each.broker]]
            for _ in range(best.counts[silent] - self.best(self.new - len(movable)).counts[silent]):
                client = max(movable, key=lambda each: load(each.broker))
                if load(client.broker) <= load(silent):
                    break
                movable.remove(client)
                left.remove(client)
                counts[client.broker] -= 1
                counts[silent] += 1
        return replace(self, counts=counts)

    @property
    def _eligible(self) -> list[int]:
        return [broker for broker, weight in enumerate(self.weights) if weight]

    @property
    def _lightest(self) -> int:
        return min(self._eligible, key=lambda broker: self.weights[broker])

    @property
    def _loads(self) -> list[float]:
        """Connections by weight, scaled so that one connection counts as 1 on the broker with the smallest weight."""
        return [self.counts[broker] / self.connections_per_load(broker) for broker in self._eligible]

    def _filled(self, counts: list[int], new: int) -> Self:
        eligible = self._eligible
        for _ in range(new):
            counts[min(eligible, key=lambda broker: (counts[broker] + 0.5) / self.weights[broker])] += 1
        return replace(self, counts=counts)
