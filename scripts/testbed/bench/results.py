"""The figures of all rounds, as results.json stores them, and the estimates that follow from them."""

import dataclasses
import json
from pathlib import Path
from typing import NamedTuple

from .interval import Ratio, typical


@dataclasses.dataclass
class Measured:
    """The rounds of a row."""

    # The start of the run. Rows of one group and one run have their rounds in common.
    run: str
    machine: str
    # The hash of each contender's program.
    binaries: dict[str, str]
    # The number of rounds that the pilot asked for, or that the group has fixed. None if the command line has changed the method.
    rounds_wanted: int | None
    # By round, contender and name. A contender that has failed is missing in that round.
    rounds: list[dict[str, dict[str, float]]] = dataclasses.field(default_factory=list)
    failures: list[str] = dataclasses.field(default_factory=list)
    # The name, version and TLS library of each other proxy.
    versions: dict[str, str] = dataclasses.field(default_factory=dict)


class Series(NamedTuple):
    """One figure of one contender, over the rounds."""

    row: str
    contender: str
    figure: str


@dataclasses.dataclass
class Results:
    rows: dict[str, Measured]

    @classmethod
    def load(cls, folder: Path) -> "Results":
        """A folder without results, or with those of another format, has no rows."""
        try:
            return cls({name: Measured(**row) for name, row in json.loads((folder / "results.json").read_text())["rows"].items()})
        except (FileNotFoundError, TypeError):
            return cls({})

    def save(self, folder: Path) -> None:
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "results.json").write_text(json.dumps(dataclasses.asdict(self), indent=1) + "\n")

    def has_pgo_build(self, row: str) -> bool:
        """A run without a PGO build has the binary of `cargo install` in its place."""
        binaries = self.rows[row].binaries
        return binaries.get("tidegate") != binaries.get("installed")

    def versions(self) -> dict[str, str]:
        return {name: version for row in self.rows.values() for name, version in row.versions.items()}

    def values(self, series: Series) -> list[float | None]:
        rounds = self.rows[series.row].rounds if series.row in self.rows else []
        return [one.get(series.contender, {}).get(series.figure) for one in rounds]

    def typical(self, series: Series) -> float | None:
        values = [value for value in self.values(series) if value is not None]
        return typical(values) if values else None

    def ratios(self, above: Series, below: Series) -> list[float]:
        """Returns the ratio in each round that has both figures."""
        pairs = [pair for pair in zip(self.values(above), self.values(below)) if None not in pair and min(pair) > 0]
        if pairs and self.rows[above.row].run != self.rows[below.row].run:
            return []
        return [one / other for one, other in pairs]

    def ratio(self, above: Series, below: Series) -> Ratio | None:
        ratios = self.ratios(above, below)
        return Ratio.of(ratios) if ratios else None
