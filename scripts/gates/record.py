"""The seed, results and logs of the release gate for one commit. They are files, so a gate that was ended can go on."""

import dataclasses
import enum
import json
import time
from pathlib import Path


class State(enum.StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    # Wholly or in part. What has run of it has passed.
    SKIPPED = "skipped"
    NOT_RUN = "not run"


@dataclasses.dataclass(frozen=True)
class Result:
    state: State
    seconds: int = 0
    note: str = ""


class Record:
    def __init__(self, folder: Path, sections: list[str]) -> None:
        self._folder = folder
        self._sections = sections

    def seed(self) -> int:
        """Returns the first of the fresh seeds. It is drawn once, so that running the gate again gets rid of no failure."""
        path = self._folder / "seed"
        if not path.exists():
            _replace(path, f"{int(time.time())}000\n")
        return int(path.read_text())

    def results(self, section: str) -> list[Result]:
        """Returns those of all its runs, the latest last."""
        path = self._folder / f"{section}.json"
        return [Result(**fields) for fields in json.loads(path.read_text())] if path.exists() else []

    def latest(self, section: str) -> Result:
        """Returns the result that counts. Only a pass undoes a failure."""
        results = self.results(section)
        decided = [each for each in results if each.state != State.SKIPPED]
        return (decided or results or [Result(State.NOT_RUN)])[-1]

    def _failures(self, section: str) -> int:
        return sum(each.state == State.FAILED for each in self.results(section))

    def _runs(self, section: str) -> int:
        return len(list(self._folder.glob(f"{section}.*.log")))

    def add(self, section: str, result: Result) -> None:
        _replace(self._folder / f"{section}.json", json.dumps([dataclasses.asdict(each) for each in (*self.results(section), result)]))

    def next_log(self, section: str) -> Path:
        return self._folder / f"{section}.{self._runs(section) + 1}.log"

    def with_state(self, state: State) -> list[str]:
        return [section for section in self._sections if self.latest(section).state == state]

    def has_passed(self) -> bool:
        return not self.with_state(State.FAILED) and not self.with_state(State.NOT_RUN)

    def row(self, section: str) -> str:
        latest = self.latest(section)
        failures = self._failures(section) - (latest.state == State.FAILED)
        unfinished = self._runs(section) - len(self.results(section))
        notes = [latest.note, f"earlier failures: {failures}" if failures else "", f"unfinished runs: {unfinished}" if unfinished else ""]
        took = "" if latest.state == State.NOT_RUN else f"{latest.seconds} s"
        return f"{section:<16} {latest.state:<8} {took:>7}  {'; '.join(filter(None, notes))}".rstrip()

    def table(self) -> str:
        return "\n".join([f"{'section':<16} {'result':<8} {'time':>7}", *map(self.row, self._sections)])

    def verdict(self) -> str:
        counts = ", ".join(f"{len(self.with_state(state))} {state}" for state in State)
        if repeated := [section for section in self.with_state(State.PASSED) if self._failures(section)]:
            counts += f"; passed only after a failure: {', '.join(repeated)}"
        commit = self._folder.name
        if not self.has_passed():
            return f"the release gate has NOT passed on {commit}: {counts}"
        if skipped := self.with_state(State.SKIPPED):
            return f"the release gate has passed only in part on {commit}, without {', '.join(skipped)}: {counts}"
        return f"the release gate has passed on {commit}: {counts}"


def _replace(path: Path, text: str) -> None:
    """An interruption or a full disk leaves the former file."""
    new = path.with_suffix(".new")
    new.write_text(text)
    new.replace(path)
