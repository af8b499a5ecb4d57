"""The examples of a page. A block marked `console` has commands after "$ ", each followed by its output. No I/O."""

import itertools
import re
from dataclasses import dataclass, field

# What differs between two runs, in the order in which it is masked: fingerprints, dates, durations, other numbers, lists, plurals.
VARYING = (
    (r"\(commit [^)]*\)|\b[0-9a-f]{8}\b|(?<=serial=)\w+", "#"),
    (r"\b[A-Z][a-z]{2} +\d+ \d\d:", "#:"),
    (r"<?\d+(\.\d+)? (ms|s|min|h|d)\b( \d+ (s|min|h)\b)?", "#"),
    (r"\d+(\.\d+)?", "#"),
    # An empty cell, such as the CONNACK time of a broker without recent clients.
    (r"(?<=  )-(?=  |$)", "#"),
    (r"(lb-#, )+", ""),
    (r"# (connection|client|session|will)s\b", r"# \1"),
)
# As the last line of an output: the page shows only the lines before it.
MORE = "..."


@dataclass
class Command:
    text: str
    # The index of its line in the page.
    line: int
    output: list[str] = field(default_factory=list)

    @property
    def must_fail(self) -> bool:
        return self.text.endswith("# fails")


@dataclass
class Section:
    heading: str
    # The text of its blocks, by their language.
    blocks: dict[str, str] = field(default_factory=dict)
    commands: list[Command] = field(default_factory=list)


def sections(page: str) -> list[Section]:
    found, language = [Section("")], None
    for index, line in enumerate(page.splitlines()):
        section = found[-1]
        if line.startswith("```"):
            language = line[3:] if language is None else None
        elif language is None:
            if line.startswith("## "):
                found.append(Section(line[3:]))
        elif language != "console":
            section.blocks[language] = section.blocks.get(language, "") + line + "\n"
        elif line.startswith("$ "):
            section.commands.append(Command(line[2:], index))
        else:
            section.commands[-1].output.append(line)
    return found


def is_alike(shown: list[str], printed: list[str]) -> bool:
    """Whether two outputs have the same words and the same number of table rows. Numbers and the order of lines may differ."""
    return _shape(shown) == _shape(_as_shown(shown, printed))


def _as_shown(shown: list[str], printed: list[str]) -> list[str]:
    count = len(shown) - 1
    return [*printed[:count], MORE] if shown[-1:] == [MORE] and len(printed) > count else printed


def _shape(output: list[str]) -> list[str]:
    masked = []
    for line in output:
        is_row = "  " in line
        for pattern, mask in VARYING:
            line = re.sub(pattern, mask, line)
        masked.append((" ".join(line.split()), is_row))
    # A command that waits reports its progress as often as the wait is long.
    groups = itertools.groupby(masked)
    return sorted(line for (line, is_row), equal in groups for _ in (equal if is_row else [line]))


def with_outputs(page: str, outputs: list[tuple[Command, list[str]]]) -> str:
    """Returns the page with other outputs for some of its commands."""
    lines = page.splitlines()
    for command, output in sorted(outputs, key=lambda each: -each[0].line):
        lines[command.line + 1 : command.line + 1 + len(command.output)] = _as_shown(command.output, output)
    return "\n".join(lines) + "\n"
