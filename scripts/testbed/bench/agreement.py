"""Compares the published ratios of two runs. Times are not compared, because they follow the speed of the machine."""

from .figures import published_ratios
from .interval import LEVEL
from .report import exact, table
from .results import Results


def compare(first: Results, second: Results) -> tuple[str, bool]:
    """Returns a table, and whether the runs agree.

    Among fifty pairs of sound intervals, one fails to overlap in about every fifth comparison of two runs. So such a pair counts only if
    its difference is also significant after Bonferroni's correction.
    """
    pairs = [(one.title, first.ratio(one.above, one.below), second.ratio(one.above, one.below)) for one in published_ratios()]
    pairs = [(title, one, other) for title, one, other in pairs if one or other]
    lines, overlapping, different = [], 0, 0
    for title, one, other in pairs:
        if not (one and one.freedom and other and other.freedom):
            verdict = "**no interval in one run**"
        elif one.interval()[0] <= other.interval()[1] and other.interval()[0] <= one.interval()[1]:
            verdict = "overlap"
        elif one.over(other).includes(1, 1 - (1 - LEVEL) / len(pairs)):
            verdict = "apart, within chance"
        else:
            verdict = "**differ**"
        overlapping += verdict == "overlap"
        different += verdict.startswith("**")
        lines.append((title, exact(one), exact(other), verdict))
    do_agree = bool(pairs) and not different
    summary = f"{overlapping} of {len(pairs)} intervals overlap, {len(pairs) - overlapping - different} are apart within chance"
    return f"{table(['', 'first', 'second', ''], lines)}\n{summary}: the runs {'agree' if do_agree else 'do not agree'}", do_agree
