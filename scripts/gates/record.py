"""The results and logs of the sections for one commit. They are files, so a run that was ended can go on."""

import enum
import json
from pathlib import Path
from typing import NamedTuple


class State(enum.StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    # Wholly or in part. What has run of it has passed.
    SKIPPED = "skipped"
    NOT_RUN = "not run"


class Result(NamedTuple):
    state: State
    seconds: int = 0
    note: str = ""
    # A test in real time has failed, and not a build before it.
    is_in_real_time: bool = False
    # The name of its log. A later log may be that of an interrupted run.
    log: str = ""


class Record:
    def __init__(self, folder: Path, names: list[str], marks: Path) -> None:
        self.folder, self._sections, self._marks = folder, names, marks

    def _results(self, section: str) -> list[Result]:
        path = self.folder / f"{section}.json"
        return [Result(*fields) for fields in json.loads(path.read_text())] if path.exists() else []

    def _failure_mark(self, section: str) -> Path:
        """This file keeps a section that has failed in real time from running again, until `scripts/test.sh --twenty` removes it."""
        return self._marks / f"{section}.failed"

    def latest(self, section: str) -> Result:
        """Returns the result that counts. Only a pass undoes a failure."""
        if (mark := self._failure_mark(section)).exists():
            return Result(State.FAILED, 0, mark.read_text())
        results = self._results(section)
        return ([each for each in results if each.state != State.SKIPPED] or results or [Result(State.NOT_RUN)])[-1]

    def is_due(self, section: str) -> bool:
        return self.latest(section).state != State.PASSED and not self._failure_mark(section).exists()

    def add(self, section: str, result: Result) -> None:
        if result.is_in_real_time:
            self._failure_mark(section).write_text(f"{result.note} of {self.folder.name}")
        # An interruption or a full disk leaves the former file.
        new = self.folder / f"{section}.new"
        new.write_text(json.dumps([*self._results(section), result]))
        new.replace(new.with_suffix(".json"))

    def logs(self, section: str) -> list[Path]:
        return sorted(self.folder.glob(f"{section}.*.log"))

    def latest_output(self, section: str) -> str:
        """Returns the log of the result that counts."""
        name = self.latest(section).log
        return (self.folder / name if name else self.logs(section)[-1]).read_text(errors="replace")

    def next_log(self, section: str) -> Path:
        return self.folder / f"{section}.{len(self.logs(section)) + 1:02}.log"

    def with_state(self, state: State) -> list[str]:
        return [section for section in self._sections if self.latest(section).state == state]

    def has_passed(self) -> bool:
        return not self.with_state(State.FAILED) and not self.with_state(State.NOT_RUN)

    def row(self, section: str) -> str:
        state, seconds, note, *_ = self.latest(section)
        if unfinished := len(self.logs(section)) - len(self._results(section)):
            note = f"{note} (unfinished runs: {unfinished})".lstrip()
        return f"{section:<16} {state:<8} {f'{seconds} s' if seconds else '':>7}  {note}".rstrip()

    def verdict(self) -> str:
        counts = ", ".join(f"{len(self.with_state(state))} {state}" for state in State)
        if repeated := [name for name in self.with_state(State.PASSED) if State.FAILED in (one.state for one in self._results(name))]:
            counts += f"; passed only after a failure: {', '.join(repeated)}"
        if marked := [name for name in self._sections if self._failure_mark(name).exists()]:
            counts += f"; not repeated before a mend and `scripts/test.sh --twenty SECTION`: {', '.join(marked)}"
        if not self.has_passed():
            return f"the release gate has NOT passed on {self.folder.name}: {counts}"
        if skipped := self.with_state(State.SKIPPED):
            return f"the release gate has passed only in part on {self.folder.name}, without {', '.join(skipped)}: {counts}"
        return f"the release gate has passed on {self.folder.name}: {counts}"
