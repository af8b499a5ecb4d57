"""What this machine has and lacks: the files of Debian's packages, and the list of skipped tests.
scripts/lib/common.sh has the same for shells.

As a plugin of pytest, it adds each skipped test to that list.
"""

import glob
import os
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest


def packaged(pattern: str) -> str:
    """Returns where a file of a Debian package is: at this absolute path, or among those that scripts/lib/tools.sh has unpacked."""
    found = glob.glob(pattern) or glob.glob(glob.escape(os.environ.get("TIDEGATE_TOOLS_ROOT", "")) + pattern)
    if not found:
        raise FileNotFoundError(f"{pattern} is neither installed nor unpacked; the shell script of this command unpacks it")
    return min(found)


def skip(what: str, reason: str, *, is_avoidable: bool = True) -> None:
    """Reports a test that does not run. CI fails if that is avoidable."""
    print(f"skipped: {what}: {reason}")
    _record(what, reason, is_avoidable)


def pytest_runtest_logreport(report: "pytest.TestReport | pytest.CollectReport") -> None:
    if report.skipped:
        reason = report.longrepr[2] if isinstance(report.longrepr, tuple) else "expected to fail"
        _record(report.nodeid, reason.removeprefix("Skipped: "), is_avoidable=True)


pytest_collectreport = pytest_runtest_logreport


def _record(what: str, reason: str, is_avoidable: bool) -> None:
    if path := os.environ.get("TIDEGATE_SKIPS"):
        with open(path, "a", encoding="utf-8") as skips:
            skips.write(f"{'avoidable' if is_avoidable else 'unavoidable'} {what}: {' '.join(reason.split())}\n")
