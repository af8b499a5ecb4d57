"""The commands and settings in one section of the manual. Unlike the guide, the reference shows no output."""

import re
import textwrap
from dataclasses import dataclass
from pathlib import Path

from ..process import SetupError

DOCS = Path(__file__).parents[3] / "docs"
# The guide adds these keys at the end of the file, where the pool is. `init` has a comment for each of its other settings.
ADDED_KEYS = ("on_down",)


@dataclass
class Recipe:
    """Each method raises SetupError if it finds nothing, so that a reworded page cannot pass untested."""

    heading: str
    text: str

    @classmethod
    def read(cls, page: str, heading: str) -> "Recipe":
        """The section ends at the next heading, also at one of a subsection."""
        found = re.search(rf"(?ms)^#+ {re.escape(heading)}\n(.*?)(?=^##|\Z)", (DOCS / page).read_text())
        if not found:
            raise SetupError(f"{page} lacks the section: {heading}")
        return cls(heading, found[1])

    def blocks(self, language: str) -> list[str]:
        """A block may be indented, as part of a list."""
        return [textwrap.dedent(block) for block in self._find(rf"(?ms)^ *```{language}\n(.*?)^ *```")]

    def prompted(self) -> list[str]:
        """Returns the commands of a section of the guide, which follow a prompt."""
        return self._find(r"(?m)^\$ (.*)")

    def quoted(self, beginning: str) -> list[str]:
        """Returns the commands or settings in the prose that begin with these words."""
        return self._find(rf"`({re.escape(beginning)}[^`]*)`")

    def _find(self, pattern: str) -> list[str]:
        if found := re.findall(pattern, self.text):
            return found
        raise SetupError(f'the section "{self.heading}" lacks: {pattern}')


def with_settings(config: str, example: str) -> str:
    """Each line of an example replaces the line with its key in a file of `init`. A comment has to be that very line."""
    for line in example.splitlines():
        key, _, _ = line.partition(" = ")
        config, count = re.subn(rf"^(#{re.escape(line)}|{re.escape(key)} = .*)$", line, config, flags=re.MULTILINE)
        if count == 0 and key in ADDED_KEYS:
            config += f"{line}\n"
        elif count != 1:
            raise SetupError(f"the file has {count} places for: {line}")
    return config
