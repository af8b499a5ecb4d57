"""Formats results for developers: the terminal and table.md."""

from collections.abc import Collection, Iterable, Sequence

from .figures import CONTROLS, TARGETS, Target
from .interval import Ratio
from .results import Results, Series
from .rows import ROWS, Row


def table(head: Sequence[str], lines: Iterable[Sequence[str]]) -> str:
    head_line, *rest = ("| " + " | ".join(cells) + " |\n" for cells in (head, *lines))
    return head_line + "|---" * len(head) + "|\n" + "".join(rest)


def number(value: float | None) -> str:
    """Formats a value with three significant digits and grouped thousands."""
    if value is None:
        return "-"
    text = f"{value:#.3g}" if abs(value) < 100 else f"{float(f'{value:.3g}'):,.0f}"
    return text.rstrip(".").replace(",", " ")


def exact(ratio: Ratio | None) -> str:
    """Formats a ratio with its interval, for developers."""
    if ratio is None or not ratio.freedom:
        return "-" if ratio is None else _factor(ratio.value)
    return f"{_factor(ratio.value)} {_interval(ratio)}" + (" equal" if ratio.includes(1) else "")


def judged(ratio: Ratio | None, has_interval: bool = True) -> str:
    """Formats a ratio for the manual, which gives no value that the rounds cannot tell from 1."""
    if ratio is None:
        return "-"
    value = "equal" if ratio.includes(1) else _factor(ratio.value)
    return f"{value} {_interval(ratio)}" if has_interval else value


def _interval(ratio: Ratio) -> str:
    return "({}–{})".format(*map(_factor, ratio.interval()))


def _factor(value: float) -> str:
    return f"{value:.2f}" if value >= 0.1 else f"{value:.2g}"


def text(results: Results, names: Collection[str]) -> str:
    """Returns the tables of these rows, then their controls and targets."""
    parts = [_row(results, row) for row in ROWS.values() if row.name in names]
    controls = [(one.title, results.ratio(one.above, one.below)) for one in CONTROLS if one.above.row in names]
    if any(ratio for _, ratio in controls):
        parts.append(table(["the same binary twice", "ratio"], [(title, exact(ratio)) for title, ratio in controls]))
    if targets := [(one.title, f"{one.most:.2f}", *_verdict(results, one)) for one in TARGETS if one.above.row in names]:
        parts.append(table(["target", "at most", "measured", ""], targets))
    return "\n".join(parts)


def missed(results: Results, names: Collection[str]) -> list[str]:
    """Returns the titles of the targets of these rows that are missed or not measured."""
    return [one.title for one in TARGETS if one.above.row in names and not _verdict(results, one)[1].startswith("met")]


def _verdict(results: Results, target: Target) -> tuple[str, str]:
    if target.below and target.below.contender == "tidegate" and not results.has_pgo_build(target.below.row):
        return "-", "not measured"
    ratio = results.ratio(target.above, target.below) if target.below else None
    value = (ratio and ratio.value) if target.below else results.typical(target.above)
    if value is None:
        return "-", "not measured"
    verdict = "met" if value <= target.most else "**missed**"
    if ratio is None:
        return f"{value:.3f}", verdict
    return exact(ratio), verdict + (", but the interval includes the target" if ratio.freedom and ratio.includes(target.most) else "")


def _row(results: Results, row: Row) -> str:
    """Has a line for each contender, with the ratios of tidegate and of the floor to it."""
    measured = results.rows[row.name]
    names = list(measured.binaries)
    subjects = [name for name in ("tidegate", "floor", "tidegate-2") if name in names and len(names) > 1]

    def cells(name: str) -> list[str]:
        own = Series(row.name, name, row.figures[0])
        values = [number(results.typical(own._replace(figure=figure))) for figure in row.figures]
        return [name, *values, *("-" if one == name else exact(results.ratio(own._replace(contender=one), own)) for one in subjects)]

    rounds = f"rounds: {len(measured.rounds)}"
    if len(measured.rounds) < (measured.rounds_wanted or 0):
        rounds += f", capped by the time; the pilot asked for {measured.rounds_wanted}"
    lines = table(["", *row.figures, *(f"{name} / it" for name in subjects)], map(cells, names))
    return f"**{row.title}** (`{row.name}`, {rounds})\n\n{lines}" + "".join(f"- failed: {one}\n" for one in measured.failures)
