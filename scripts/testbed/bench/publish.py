"""Writes results between the markers of docs/performance.md, docs/contributors/measuring.md and README.md."""

from pathlib import Path

from .contradictions import contradictions
from .figures import CHANGES, CONTROLS, HANDSHAKES, LINES, OTHERS, PROXIES, Line
from .report import judged, number, table
from .results import Results
from .rows import PUBLISHED

END = "<!-- end -->"


def publish(results: Results, repository: Path) -> list[Path]:
    """Returns the pages. Exits without writing if the results contradict themselves."""
    if found := contradictions(results):
        raise SystemExit("not published:\n" + "\n".join(f"- {one}" for one in found))
    manual = {"figures": _figures(results), "handshakes": _handshakes(results), "changes": _changes(results), "run": _run(results)}
    pages = {
        repository / "docs/performance.md": manual,
        repository / "docs/contributors/measuring.md": {"rounds": _rounds(results)},
        repository / "README.md": {"ratios": _ratios(results)},
    }
    texts = {page: _filled(page, parts) for page, parts in pages.items()}
    for page, text in texts.items():
        page.write_text(text)
    return list(pages)


def _filled(page: Path, parts: dict[str, str]) -> str:
    text = page.read_text()
    for name, part in parts.items():
        before, marker, rest = text.partition(f"<!-- {name}: written by scripts/bench.sh --publish -->\n")
        if END not in rest:
            raise SystemExit(f"not published: {page} lacks the markers of {name}")
        text = before + marker + part + rest[rest.index(END) :]
    return text


def _others(results: Results) -> list[str]:
    names = [name for name in OTHERS if any(name in results.rows[line.row].binaries for line in LINES)]
    return [name for name in names if name != "tidegate" or results.has_pgo_build(LINES[0].row)]


def _figures(results: Results) -> str:
    def cells(line: Line) -> list[str]:
        own = line.of("installed")
        return [
            line.title,
            f"{number(results.typical(own))} {line.unit}".rstrip(),
            *(judged(results.ratio(own, line.of(name))) for name in others),
        ]

    others = _others(results)
    return table(["one worker", "tidegate", *(f"/ {OTHERS[name]}" for name in others)], map(cells, LINES))


def _handshakes(results: Results) -> str:
    def cells(line: Line) -> list[str]:
        return [line.title, *(judged(results.ratio(line.of("installed"), line.of(name))) for name in names)]

    versions = results.versions()
    names = [name for name in ("haproxy", "haproxy-b") if name in versions]
    return table(["", *(f"/ {versions[name]}" for name in names)], map(cells, HANDSHAKES))


def _ratios(results: Results) -> str:
    def cells(line: Line) -> list[str]:
        return [judged(results.ratio(line.of("installed"), line.of(name)), has_interval=False) for name in others]

    others = [name for name in _others(results) if name in PROXIES]
    head = ["", *(results.versions()[name] for name in others)]
    return table(head, [[line.in_readme, *cells(line)] for line in LINES if line.in_readme])


def _changes(results: Results) -> str:
    lines = []
    for line in CHANGES:
        ratios = {name: results.ratio(one.above, one.below) for name, one in line.items()}
        lines.append([line["tidegate"].title, judged(ratios["tidegate"]), judged(ratios["haproxy"])])
    own = "tidegate, PGO build" if "tidegate" in _others(results) else "tidegate"
    return table(["", own, "HAProxy"], lines)


def _run(results: Results) -> str:
    rows = [results.rows[row.name] for row in PUBLISHED]
    proxies = [results.versions()[name] for name in _others(results) if name in PROXIES]
    return f"Measured {max(row.run for row in rows)[:10]}: {rows[0].machine}. The other proxies are {', '.join(proxies)}.\n"


def _rounds(results: Results) -> str:
    rows = [results.rows[row.name] for row in PUBLISHED]
    groups = {row.group.name: results.rows[row.name] for row in PUBLISHED}
    rounds = [
        f"{name} {len(one.rounds)}" + (" (capped)" if len(one.rounds) < (one.rounds_wanted or 0) else "") for name, one in groups.items()
    ]
    controls = [judged(results.ratio(one.above, one.below)) for one in CONTROLS]
    failed = sum(len(row.failures) for row in rows)
    lines = [
        f"Rounds: {', '.join(rounds)}." + (f" Failed slices, which are left out: {failed}." if failed else ""),
        f"tidegate beside itself, for TLS messages, connects and bulk: {', '.join(controls)}.",
    ]
    return "\n".join(lines) + "\n"
