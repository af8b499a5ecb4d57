import collections
import dataclasses
import random
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace

import pytest

from ..bench import plan, rounds
from ..bench.contenders import Kind
from ..bench.lineup import Entry
from ..bench.loads import Figures, Slice
from ..bench.rows import PUBLISHED, Row


@pytest.mark.parametrize("slowdown", [1, 1.5])
def test_a_complete_run_takes_under_29_minutes_and_discards_its_pilot(slowdown: float, monkeypatch: pytest.MonkeyPatch) -> None:
    clock, chance, slices = SimpleNamespace(now=0.0), random.Random(1), collections.Counter[str]()

    def lineup(_stack: object, _folder: Path, entries: Sequence[Entry]) -> SimpleNamespace:
        clock.now += 1
        return SimpleNamespace(contenders=dict.fromkeys(entries))

    def simulated(row: Row) -> Row:
        def measure(turn: Slice) -> Figures:
            # Loads need time to warm up.
            seconds = 2 * turn.seconds
            # The machine slows down after the pilot.
            clock.now += seconds * (slowdown if run.results.rows["qos1-plain"].rounds else 1)
            slices[row.name] += 1
            return {figure: chance.lognormvariate(0, 0.2) for figure in row.figures}

        return dataclasses.replace(row, measure=measure)

    monkeypatch.setattr(rounds, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(rounds, "Lineup", lineup)
    monkeypatch.setattr(rounds, "describe_machine", lambda: "simulated")
    monkeypatch.setattr(rounds.versions, "describe", str)
    monkeypatch.setattr(Kind, "fingerprint", lambda kind: kind.source)
    run = rounds.Run([simulated(row) for row in PUBLISHED], Path())
    run.with_pilot(None)

    assert 27 * 60 < clock.now < 29 * 60
    for row in PUBLISHED:
        measured = run.results.rows[row.name]
        assert len(measured.rounds) == slices[row.name] / len(row.contenders) - (0 if row.group.rounds else plan.PILOT_ROUNDS)
        assert (row.group.rounds or plan.ROUNDS_MIN) <= len(measured.rounds) <= (measured.rounds_wanted or 0)
