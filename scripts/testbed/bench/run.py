"""The command line of scripts/bench.sh."""

import argparse
import dataclasses
import os
import signal
import sys
import tempfile
from pathlib import Path

from ..process import SetupError
from . import agreement, files, report
from .contenders import CORES, KINDS, LOAD_CORE
from .contradictions import contradictions
from .publish import publish
from .results import Results
from .rounds import Run
from .rows import PUBLISHED, ROWS, Row, select

REPOSITORY = Path(__file__).resolve().parents[3]


def main() -> None:
    # On SIGTERM, for example from `timeout`, exit cleanly so that the child processes are stopped.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    args = arguments()
    if args.list:
        for row in ROWS.values():
            print(f"{row.name:24} {row.title}{' (published)' if row in PUBLISHED else ''}")
    elif args.publish:
        print("written:", *publish(stored(args.out), REPOSITORY))
    elif args.agree:
        text, do_agree = agreement.compare(*map(stored, args.agree))
        print(text)
        sys.exit(0 if do_agree else 1)
    else:
        measure(args)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/bench.sh", description="CPU and memory beside other proxies", allow_abbrev=False)
    parser.add_argument("--only", action="append", default=[], metavar="NAME", help="rows by name, * and ? are allowed")
    parser.add_argument("--contenders", metavar="NAME,...", help=f"by default all that this machine has, of {', '.join(KINDS)}")
    length = parser.add_mutually_exclusive_group()
    length.add_argument("--minutes", type=float, help="the time that caps the rounds; 28 for all published rows")
    length.add_argument("--rounds", type=int, help="this many rounds, without a pilot; cannot be published")
    length.add_argument("--quick", dest="rounds", action="store_const", const=1, help="one round, as a smoke test")
    parser.add_argument("--check", action="store_true", help="fail when a target of a measured row is missed")
    parser.add_argument("--out", type=Path, default=Path("target/bench"), help="the folder of the results")
    instead = parser.add_mutually_exclusive_group()
    instead.add_argument("--list", action="store_true", help="instead: names the rows")
    instead.add_argument("--publish", action="store_true", help="instead: writes the results into docs/performance.md and README.md")
    instead.add_argument("--agree", nargs=2, type=Path, metavar="FOLDER", help="instead: fails unless two runs agree")
    return parser.parse_args()


def stored(folder: Path) -> Results:
    results = Results.load(folder)
    if not results.rows:
        sys.exit(f"{folder} has no results")
    return results


def chosen_rows(args: argparse.Namespace) -> list[Row]:
    """Returns the rows, each with only the contenders that take part."""
    for kind in KINDS.values():
        if kind.source.isupper() and os.environ.get(kind.source) and not kind.program():
            sys.exit(f"{kind.source} is no program: {os.environ[kind.source]}")
    present = [name for name, kind in KINDS.items() if kind.program()]
    names = args.contenders.split(",") if args.contenders else present
    if unknown := [name for name in names if name not in present]:
        sys.exit(f"no contender {', '.join(unknown)}; this machine has {', '.join(present)}")
    rows = [dataclasses.replace(row, contenders=[name for name in row.contenders if name in names]) for row in select(args.only)]
    return [row for row in rows if row.contenders] or sys.exit("none of these rows has one of these contenders")


def measure(args: argparse.Namespace) -> None:
    rows = chosen_rows(args)
    if len(CORES) < 2:
        print("one core for the load and what is measured: only counts mean something", file=sys.stderr)
    os.sched_setaffinity(0, {LOAD_CORE})
    results = Results.load(args.out)
    with tempfile.TemporaryDirectory(prefix="tidegate-bench-") as name:
        folder = Path(name)
        folder.chmod(0o755)
        try:
            run = Run(rows, folder)
        except SetupError as error:
            sys.exit(str(error))
        files.make_secrets(folder)
        files.make_denied(folder)
        try:
            if args.rounds:
                run.without_pilot(args.rounds)
            else:
                run.with_pilot(args.minutes and 60 * args.minutes)
        except SetupError as error:
            sys.exit(str(error))
        finally:
            # Also after an interruption.
            results.rows |= {name: row for name, row in run.results.rows.items() if row.rounds}
            results.save(args.out)
    (args.out / "table.md").write_text(report.text(results, results.rows))
    print(report.text(run.results, run.results.rows))
    if not args.only and not args.rounds:
        print("\n".join(f"cannot be published: {one}" for one in contradictions(results)) or "can be published")
    print(f"written to {args.out}: results.json, table.md")
    if failures := sum(len(row.failures) for row in run.results.rows.values()):
        sys.exit(f"{failures} measurements failed")
    if args.check and (missed := report.missed(run.results, run.results.rows)):
        sys.exit(f"missed: {', '.join(missed)}")


if __name__ == "__main__":
    main()
