"""Finds the reasons why results must not be published. A missed target is none."""

from collections.abc import Iterator

from .contenders import KINDS, OPTIONAL
from .figures import CONTROLS, LINES
from .plan import ROUNDS_MIN
from .report import exact, number
from .results import Results, Series
from .rows import BUSY, PUBLISHED, ROWS

# Stricter than the published intervals, so that a good run is rarely refused: in 1.5 % of runs for one of the three controls. The other
# checks have a real difference on their side, and add next to nothing.
LEVEL = 0.995
# The floor is a program too, and may be beaten by a little. Beyond that it is no floor, and the ratios to it mean nothing.
FLOOR_BEATEN = 0.9
# Trimming copes with a few missing rounds. More of them may be the slow ones.
FAILED_SHARE_MAX = 0.1
# TLS messages keep the contender's core or the load's busy, unless something else runs there.
BUSY_MIN = 0.8

# Rows and figures of which the second does all the work of the first, and more.
ORDERS = (
    (("qos1-plain", "cpu_us"), ("qos1-tls", "cpu_us")),
    (("qos1-plain", "cpu_us"), ("connect-plain-empty", "cpu_us")),
    (("connect-plain", "cpu_us"), ("connect-tls-resumed", "cpu_us")),
    (("connect-tls-resumed", "cpu_us"), ("connect-tls-p256", "cpu_us")),
    (("connect-tls-p256", "cpu_us"), ("connect-tls-rsa", "cpu_us")),
    (("connect-tls-p256", "cpu_us"), ("connect-tls-mutual", "cpu_us")),
    (("idle-plain", "bytes"), ("idle-tls", "bytes")),
    (("idle-plain", "bytes_with_kernel"), ("idle-tls", "bytes_with_kernel")),
    (("idle-plain", "bytes"), ("idle-plain", "bytes_with_kernel")),
    (("idle-tls", "bytes"), ("idle-tls", "bytes_with_kernel")),
)


def contradictions(results: Results) -> list[str]:
    if missing := [row.name for row in PUBLISHED if row.name not in results.rows]:
        return [f"not measured: {', '.join(missing)}"]
    return [*_mixed(results), *_incomplete(results), *_out_of_order(results), *_biased(results), *_disturbed(results)]


def _mixed(results: Results) -> Iterator[str]:
    rows = [results.rows[row.name] for row in PUBLISHED]
    if len({row.machine for row in rows}) > 1:
        yield "the rows are from different machines"
    for source in dict.fromkeys(kind.source for kind in KINDS.values()):
        if len({binary for row in rows for name, binary in row.binaries.items() if KINDS[name].source == source}) > 1:
            yield f"the rows are from different binaries of {source}"
    for group in dict.fromkeys(row.group for row in PUBLISHED):
        if len({results.rows[row.name].run for row in PUBLISHED if row.group == group}) > 1:
            yield f'the rows of the group "{group.name}" are from different runs'


def _incomplete(results: Results) -> Iterator[str]:
    for line in LINES:
        if results.typical(line.of("installed")) is None:
            yield f"{line.row}: no figure {line.figure}"
    for row in PUBLISHED:
        measured = results.rows[row.name]
        count, least = len(measured.rounds), row.group.rounds or ROUNDS_MIN
        if measured.rounds_wanted is None:
            yield f"{row.name}: no pilot has fixed its rounds"
        elif count < least:
            yield f"{row.name}: {count} rounds, fewer than {least}"
        for name in row.contenders:
            failed = sum(name not in one for one in measured.rounds)
            if name not in measured.binaries and name not in OPTIONAL:
                yield f"{row.name}: {name} was not measured"
            elif name in measured.binaries and failed > max(FAILED_SHARE_MAX * count, 0 if row.group.rounds else 1):
                yield f"{row.name}: {name} failed in {failed} of {count} rounds"


def _out_of_order(results: Results) -> Iterator[str]:
    for (small_row, small_figure), (large_row, large_figure) in ORDERS:
        for name in ROWS[small_row].contenders:
            small, large = Series(small_row, name, small_figure), Series(large_row, name, large_figure)
            less, more, ratio = results.typical(small), results.typical(large), results.ratio(large, small)
            if less is None or more is None:
                continue
            # The manual prints the figures of this binary, so they must be in order even if chance could explain that they are not.
            if (name == "installed" and more < less) or (ratio and ratio.interval(LEVEL)[1] < 1):
                yield f"{name}: {large_row} ({large_figure} {number(more)}) is below {small_row} ({small_figure} {number(less)})"


def _biased(results: Results) -> Iterator[str]:
    for control in CONTROLS:
        ratio = results.ratio(control.above, control.below)
        if ratio and not ratio.includes(1, LEVEL):
            yield f"{control.above.row}: the same binary differs from itself: {exact(ratio)}"
    for line in LINES:
        ratio = results.ratio(line.of("tidegate"), line.of("floor"))
        if ratio and ratio.interval(LEVEL)[1] < FLOOR_BEATEN:
            yield f"{line.row}: tidegate is below the floor: {exact(ratio)}"
        if any(value is not None and value <= 0 for name in KINDS for value in results.values(line.of(name))):
            yield f"{line.row}: {line.figure} is not positive in each round"


def _disturbed(results: Results) -> Iterator[str]:
    busy = max(results.typical(Series("qos1-tls", "tidegate", figure)) or 0 for figure in BUSY)
    if busy < BUSY_MIN:
        yield f"the machine was not idle: TLS messages got {100 * busy:.0f} % of a core"
