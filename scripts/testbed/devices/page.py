"""Writes the table of libraries between the markers of a page."""

from collections.abc import Sequence
from pathlib import Path

from ..bench.publish import END
from ..bench.report import table
from ..process import SetupError
from .libraries import LIBRARIES
from .matrix import Fate, Result
from .servers import Setup

BEGIN = "<!-- devices: written by scripts/testbed.sh devices --publish -->\n"


def around_table(page: Path) -> tuple[str, str]:
    """Returns the text before and after the table. Raises SetupError if the page lacks the markers."""
    before, _, rest = page.read_text().partition(BEGIN)
    if END not in rest:
        raise SetupError(f"{page} lacks the markers of the table")
    return before + BEGIN, rest[rest.index(END) :]


def publish(results: Sequence[Result], page: Path) -> None:
    lines = [_line([result for result in results if result.combination.library is library]) for library in LIBRARIES]
    head = ["library", "version", "with its defaults"]
    before, after = around_table(page)
    page.write_text(before + table(head, lines) + after)


def _line(results: Sequence[Result]) -> list[str]:
    """All results are of one library."""
    served = [result for result in results if result.is_served(Setup.HAPROXY)]
    name = results[0].combination.library.name.rstrip(" 0123456789")
    return [name, results[0].library_version, _with_defaults(served)]


def _with_defaults(served: Sequence[Result]) -> str:
    outcomes = [result.outcomes[Setup.DEFAULT] for result in served if result.combination.has_defaults]
    if not outcomes:
        raise SetupError("too few combinations for the table: a library has none with its defaults")
    if any(outcome.fate == Fate.REFUSED for outcome in outcomes):
        return "refused"
    versions = " or ".join(sorted({str(outcome.choice.version) for outcome in outcomes if outcome.choice}))
    return f"TLS {versions}, " + ("resumes" if any(outcome.has_resumed for outcome in outcomes) else "does not resume")
