"""Measures rows in rounds: first the pilot, then as many rounds as it has fixed."""

import contextlib
import dataclasses
import datetime
import platform
import random
import re
import statistics
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import TypeVar

from ..process import SetupError
from . import plan, versions
from .contenders import CORES, KINDS
from .figures import between, published_ratios
from .lineup import Lineup
from .loads import Slice
from .results import Measured, Results
from .rows import Group, Row

Item = TypeVar("Item")


class Run:
    """`results` grows with each round. The contenders of the rows have to be present on this machine."""

    def __init__(self, rows: Sequence[Row], folder: Path) -> None:
        self._began, self._folder = time.monotonic(), folder
        self._groups = {row.group: [one for one in rows if one.group == row.group] for row in rows}
        run, machine = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds"), describe_machine()
        binaries = {name: KINDS[name].fingerprint() for name in {name for row in rows for name in row.contenders}}
        described = {name: versions.describe(name) for name in versions.PROGRAMS if name in binaries}
        self.results = Results({})
        for row in rows:
            own_versions = {name: text for name, text in described.items() if name in row.contenders}
            self.results.rows[row.name] = Measured(
                run, machine, {name: binaries[name] for name in row.contenders}, None, versions=own_versions
            )

    def without_pilot(self, rounds: int) -> None:
        for group in [*self._groups] * rounds:
            self._round(group, self.results)

    def with_pilot(self, budget_s: float | None) -> None:
        """Ends within the budget, by default that of the groups, unless the pilot alone takes longer."""
        deadline = self._began + (budget_s or sum(group.budget_s for group in self._groups))
        for group in self._groups:
            for _ in range(group.rounds):
                self._round(group, self.results)
                self._want(group, group.rounds)
        groups = {group.name: group for group in self._groups if not group.rounds}
        pilots = {name: self._pilot(group) for name, group in groups.items()}
        rounds = plan.allot(pilots, deadline - time.monotonic())
        for name, pilot in pilots.items():
            wanted = pilot.rounds_wanted()
            self._want(groups[name], wanted)
            cap = f", capped by the time; ±{100 * plan.PRECISION} % would need {wanted}" if rounds[name] < wanted else ""
            self._say(f"{name}: {rounds[name]} rounds of {pilot.round_s:.1f} s{cap}")
        # The machine may become slower than in the pilot. The rounds that a group needs at least then go first.
        round_s = {name: pilot.round_s for name, pilot in pilots.items()}
        needed = dict.fromkeys(groups, plan.ROUNDS_MIN)
        for name in plan.spread(rounds):
            reserved_s = 0 if needed[name] else sum(count * round_s[other] for other, count in needed.items())
            if time.monotonic() + round_s[name] + reserved_s < deadline:
                round_s[name] = self._round(groups[name], self.results)
                needed[name] = max(0, needed[name] - 1)

    def _want(self, group: Group, rounds: int) -> None:
        for row in self._groups[group]:
            self.results.rows[row.name].rounds_wanted = rounds

    def _pilot(self, group: Group) -> plan.Pilot:
        rows = self._groups[group]
        found = Results({row.name: dataclasses.replace(self.results.rows[row.name], rounds=[], failures=[]) for row in rows})
        round_s = statistics.median(self._round(group, found) for _ in range(plan.PILOT_ROUNDS))
        ratios = {(one.above, one.below) for one in published_ratios()}
        for row in rows:
            ratios |= {(one.above, one.below) for one in (between("", row.name, row.contenders[0], name) for name in row.contenders[1:])}
        return plan.Pilot([found.ratios(*ratio) for ratio in ratios], round_s, group.budget_s)

    def _round(self, group: Group, results: Results) -> float:
        """Returns its duration. All processes are new, so that the luck of a process is inside the intervals."""
        began, rows = time.monotonic(), self._groups[group]
        figures: dict[str, dict[str, dict[str, float]]] = {row.name: {} for row in rows}

        def fail(row: Row, what: str) -> None:
            results.rows[row.name].failures.append(what)
            self._say(f"{row.name}: {what}")

        with contextlib.ExitStack() as stack:
            try:
                lineup = Lineup(stack, self._folder, shuffled([*{row.entry(name) for row in rows for name in row.contenders}]))
            except SetupError as error:
                # Before the first figure, this is a mistake in the setup, which each round would repeat.
                if not results.rows[rows[0].name].rounds and not self.results.rows[rows[0].name].rounds_wanted:
                    raise
                for row in rows:
                    fail(row, f"start: {error}")
            else:
                turns = [(row, name) for row in shuffled(rows) for name in shuffled(row.contenders)]
                for row, name in turns:
                    try:
                        figures[row.name][name] = row.measure(Slice(lineup, lineup.contenders[row.entry(name)], row.seconds))
                    except (SetupError, OSError) as error:
                        fail(row, f"{name}: {error}")
        for row in rows:
            results.rows[row.name].rounds.append(figures[row.name])
        self._say(f"{group.name}: {'round' if results is self.results else 'pilot'} {len(results.rows[rows[0].name].rounds)}")
        return time.monotonic() - began

    def _say(self, text: str) -> None:
        print(f"{time.monotonic() - self._began:5.1f} s  {text}", file=sys.stderr, flush=True)


def shuffled(items: Sequence[Item]) -> list[Item]:
    return random.sample(items, len(items))


def describe_machine() -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    congestion = Path("/proc/sys/net/ipv4/tcp_congestion_control").read_text().strip()
    return f"{len(CORES)} cores of {model[1] if model else platform.machine()}, Linux {platform.release()}, TCP {congestion}"
