"""The results of the sections, and their table."""

import enum
from typing import NamedTuple


class State(enum.StrEnum):
    PASSED = "passed"
    FAILED = "failed"
    # Wholly or in part. What has run of it has passed.
    SKIPPED = "skipped"


class Result(NamedTuple):
    section: str
    state: State
    seconds: int
    note: str

    def row(self) -> str:
        return f"{self.section:<16} {self.state:<8} {self.seconds:>5} s  {self.note}".rstrip()


def with_state(results: list[Result], state: State) -> list[str]:
    return [result.section for result in results if result.state == state]


def counts(results: list[Result]) -> str:
    return ", ".join(f"{len(with_state(results, state))} {state}" for state in State)


def release_verdict(results: list[Result], commit: str) -> str:
    if with_state(results, State.FAILED):
        return f"the release gate has NOT passed on {commit}"
    if skipped := with_state(results, State.SKIPPED):
        return f"the release gate has passed only in part on {commit}, without {', '.join(skipped)}"
    return f"the release gate has passed on {commit}"
