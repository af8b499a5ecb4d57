"""Connects real TLS libraries with generated settings to HAProxy and to tidegate."""

import argparse
import sys
from pathlib import Path

from ..process import SetupError
from ..runs import print_replay, run_all, seed_range
from . import matrix, page, report, resumption
from .combination import generate
from .libraries import LIBRARIES, available
from .verdict import has_failed

ALL_SEEDS = range(1, 2001)
# Up to this many combinations, each one is printed in full.
DETAILED_MAX = 10
MANUAL = Path(__file__).parents[3] / "docs/certificates.md"


async def run_matrix(options: argparse.Namespace, folder: Path) -> bool:
    libraries = available(LIBRARIES)
    if options.publish:
        page.around_table(options.page)
        if len(libraries) < len(LIBRARIES):
            raise SetupError("the table needs all libraries")
    generated = [generate(seed) for seeds in options.seeds for seed in seeds]
    combinations = [combination for combination in generated if combination.library in libraries]
    if not combinations:
        raise SetupError("the libraries of all these seeds are missing")

    results = await matrix.play(combinations, folder)
    if options.print or len(results) <= DETAILED_MAX:
        for result in results:
            report.print_details(result)
    report.print_summary(results)
    matrix.check_reference(results)
    for result in filter(has_failed, results):
        print_replay(f"devices {result.combination.seed}")
    has_passed = not any(map(has_failed, results))
    if options.publish and has_passed:
        page.publish(results, options.page)
        print(f"written: {options.page}")
    elif options.publish:
        print("not published, because of the failures")
    return has_passed


def main() -> int:
    if sys.argv[1:] == ["resumption"]:
        return run_all(lambda _, folder: resumption.check(folder), ["resumption"], jobs=1, timeout_s=600)
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh devices", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seed_range, default=[ALL_SEEDS], metavar="SEED | FIRST-LAST", help="default: 1-2000")
    parser.add_argument("--print", action="store_true", help="print what each server did with each combination")
    parser.add_argument("--publish", action="store_true", help="write the table of libraries, unless a combination fails")
    parser.add_argument("--page", type=Path, default=MANUAL, help="the page with the table (default: docs/certificates.md)")
    options = parser.parse_args()
    timeout_s = 300 + sum(map(len, options.seeds))
    return run_all(lambda _, folder: run_matrix(options, folder), ["devices"], jobs=1, timeout_s=timeout_s)


if __name__ == "__main__":
    sys.exit(main())
