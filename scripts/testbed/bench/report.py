"""Writes results as JSON, as tables for developers (terminal and table.md), and as the tables of the manual."""

import dataclasses
import json
import pathlib
import re
import statistics
from typing import Any

from .rows import TARGETS, Row, Target, all_rows

# The content of results.json; see run.py.
Results = dict[str, Any]

PROXIES = {"tidegate": "tidegate", "haproxy": "HAProxy", "nginx": "NGINX"}
# Without a fixed rate, "its core" has to be 95 % or more. Otherwise the load generator was the limit, or the core was shared.
LABELS = {
    "cpu_us": "CPU µs", "rate": "per second", "cpu_share": "its core", "load_cpu_share": "load's core",
    "beside_p50_us": "p50 beside, µs", "beside_p99_us": "p99 beside, µs",
    "p50_us": "p50, µs", "p99_us": "p99, µs", "p999_us": "p99.9, µs",
    "connects": "connects per second", "connect_cpu_us": "CPU µs per connect",
    "cpu_s_per_gb": "CPU s per GB", "gb_per_s": "GB/s",
    "bytes": "bytes", "bytes_after_burst": "after a burst", "bytes_after_close": "after close",
    "p99_ratio": "p99 / without", "answer_ms": "slowest answer, ms",
    "all_s": "s until all are in", "client_p50_ms": "p50 of a client, ms", "client_p99_ms": "p99 of a client, ms",
    "sent_bytes": "bytes sent", "log_lines": "log lines per 1000",
    "burst_ratio": "burst / before", "burst_rss_ratio": "the same, whole RSS", "rss_mb": "RSS, MB",
}  # fmt: skip
# The columns of scale.json that appear in the manual, and their headings there.
GROWTH = {
    "connections": "connections", "endpoints": "brokers", "members": "members",
    "CPU per message, us": "CPU µs per message", "CPU per connect, us": "CPU µs per new connection",
    "control at rest": "control thread at rest", "RSS, MB": "memory, MB",
}  # fmt: skip


@dataclasses.dataclass(frozen=True)
class Headline:
    """A line of the first table in docs/performance.md, in an intuitive unit."""

    title: str
    row: str
    figure: str
    # If set, this is divided by the figure, for example one second by the CPU time of a message, and higher is better. If 0, the figure is
    # shown as it is, and lower is better.
    budget: float = 0

    def values(self, results: Results) -> list[float | None]:
        found = measured(results, self.row, self.figure)
        return [self.budget / value if value and self.budget else value for value in found]


HEADLINES = (
    Headline("QoS 1 messages per second, plain", "qos1-plain", "cpu_us", 1e6),
    Headline("QoS 1 messages per second, TLS", "qos1-tls", "cpu_us", 1e6),
    Headline("new connections per second, plain", "connect-plain", "cpu_us", 1e6),
    Headline("TLS handshakes per second, P-256", "connect-tls-p256", "cpu_us", 1e6),
    Headline("TLS handshakes per second, RSA-2048", "connect-tls-rsa", "cpu_us", 1e6),
    Headline("TLS handshakes per second, resumed", "connect-tls-resumed", "cpu_us", 1e6),
    Headline("bulk transfer in GB per second, plain", "bulk-plain-up", "cpu_s_per_gb", 1),
    Headline("bulk transfer in GB per second, TLS", "bulk-tls-up", "cpu_s_per_gb", 1),
    Headline("bytes per idle connection without the kernel, plain", "idle-plain", "bytes"),
    Headline("bytes per idle connection without the kernel, TLS", "idle-tls", "bytes"),
    Headline("latency in µs, plain, median", "qos1-plain-paced", "p50_us"),
    Headline("latency in µs, plain, p99", "qos1-plain-paced", "p99_us"),
    Headline("latency in µs, TLS, median", "qos1-tls-paced", "p50_us"),
    Headline("latency in µs, TLS, p99", "qos1-tls-paced", "p99_us"),
    Headline("latency in µs beside a bulk transfer, median", "bulk-plain-up", "beside_p50_us"),
    Headline("latency in µs beside RSA handshakes, p99", "beside-handshakes", "beside_p99_us"),
    Headline("reconnect storm: seconds until 5000 clients are back", "storm", "all_s"),
    Headline("reconnect storm: latency in µs of the others, p99", "storm", "beside_p99_us"),
)


def load(folder: pathlib.Path) -> Results:
    path = folder / "results.json"
    return json.loads(path.read_text()) if path.exists() else {"rows": {}, "host": {}}


def save(folder: pathlib.Path, results: Results) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "results.json").write_text(json.dumps(results, indent=1) + "\n")
    rows = [row_text(row, results["rows"][row.name]) for row in all_rows() if row.name in results["rows"]]
    (folder / "table.md").write_text("\n".join([acceptance(results), *rows]))


def shown(figure: str, value: float | None) -> str:
    if value is None:
        return "-"
    if figure.endswith("share"):
        return f"{100 * value:.0f} %"
    if figure in ("rate", "connects", "bytes", "bytes_after_burst", "bytes_after_close"):
        return f"{value:.0f}"
    if "ratio" in figure or figure.endswith("gb"):
        return f"{value:.3f}"
    return f"{value:.2f}"


def ratio(row: Results, figure: str, name: str, peer: str) -> float | None:
    """Returns the median of the per-round ratios, because a temporary slowdown of the machine affects both contenders of a round."""
    both = (row["contenders"].get(one, {}).get("rounds", []) for one in (name, peer))
    ratios = [own[figure] / other[figure] for own, other in zip(*both) if own and other and other.get(figure)]
    return statistics.median(ratios) if ratios else None


def spread(figures: Results, figure: str) -> float:
    """Returns half of the range of the rounds, relative to their median."""
    values = [one[figure] for one in figures["rounds"] if one]
    return (max(values) - min(values)) / 2 / (statistics.median(values) or 1)


def row_text(row: Row, result: Results) -> str:
    """Returns a Markdown table for one row, with a line per contender."""
    first = row.figures[0]
    peers = [name for name in ("haproxy", "nginx", "tidegate") if name in result["contenders"]]
    labels = [LABELS.get(figure, figure) for figure in row.figures]
    head = ["", labels[0], "+-", *labels[1:], *(f"/ {peer}" for peer in peers)]
    lines = [f"**{row.title}** (`{row.name}`)", "", "| " + " | ".join(head) + " |", "|---" * len(head) + "|"]
    for name, figures in result["contenders"].items():
        cells = [name, *(shown(figure, figures.get(figure)) for figure in row.figures)]
        cells.insert(2, f"{100 * spread(figures, first):.0f} %")
        for peer in peers:
            value = ratio(result, first, name, peer) if name != "direct" else None
            cells.append("-" if value is None or peer == name else f"{value:.3f}")
        lines.append("| " + " | ".join(cells) + " |")
    lines += [f"- failed: {problem}" for problem in result["problems"]]
    return "\n".join(lines) + "\n"


def verdict(target: Target, results: Results, name: str = "tidegate") -> tuple[float, str, float, bool] | None:
    """Returns the figure, its baseline, their ratio, and whether the target is met. Returns None if it was not measured."""
    row = results["rows"].get(target.row)
    if row is None or target.figure not in row["contenders"].get(name, {}):
        return None
    own = row["contenders"][name][target.figure]
    if target.other_row:
        other = results["rows"].get(target.other_row, {"contenders": {}})["contenders"].get(name)
        if other is None:
            return None
        value = own / other[target.figure]
        return own, f"{target.other_row} {shown(target.figure, other[target.figure])}", value, value <= target.most
    if target.peers is None:
        return own, "", own, own <= target.most
    ratios = {peer: ratio(row, target.figure, name, peer) for peer in target.peers}
    ratios = {peer: value for peer, value in ratios.items() if value is not None}
    if not ratios:
        return None
    better = max(ratios, key=ratios.get)
    value = ratios[better]
    return own, f"{better} {shown(target.figure, row['contenders'][better][target.figure])}", value, value <= target.most


def acceptance(results: Results, names: set[str] | None = None) -> str:
    """Returns the table of targets. `names` limits it to the targets of these rows."""
    lines = [machine(results), "| | tidegate | best peer | ratio | target | |", "|---|---|---|---|---|---|"]
    for target in TARGETS:
        if names is not None and target.row not in names:
            continue
        found = verdict(target, results)
        if found is None:
            lines.append(f"| {target.title} | - | - | - | <= {target.most:.2f} | not measured |")
            continue
        own, peer, value, good = found
        unit = LABELS.get(target.figure, target.figure)
        lines.append(
            f"| {target.title} ({unit}) | {shown(target.figure, own)} | {peer} | {value:.3f} | <= {target.most:.2f}"
            f" | {'met' if good else '**missed**'} |"
        )
    return "\n".join(lines) + "\n"


def missed(results: Results, names: set[str]) -> list[str]:
    """Returns the titles of the missed targets of these rows. A target that could not be computed counts as missed."""
    found = {target.title: verdict(target, results) for target in TARGETS if target.row in names}
    return [title for title, one in found.items() if one is None or not one[3]]


def machine(results: Results) -> str:
    """Describes the date, the machine and the versions of the other proxies."""
    host = results["host"]
    days = sorted(row["taken"][:10] for row in results["rows"].values())
    parts = [f"{host['cores']} cores of {host['cpu']}", f"Linux {host['kernel']}", f"TCP {host['congestion']}"]
    parts += [f"{name} {version}" for name, version in host.get("versions", {}).items()]
    return f"Measured {' to '.join(dict.fromkeys([days[0], days[-1]]))}: {', '.join(parts)}.\n"


def measured(results: Results, row: str, figure: str) -> list[float | None]:
    """Returns the figure of each proxy."""
    contenders = results["rows"].get(row, {"contenders": {}})["contenders"]
    return [contenders.get(name, {}).get(figure) for name in PROXIES]


def rounded(value: float) -> str:
    """Formats a value with three significant digits and grouped thousands."""
    text = f"{value:#.3g}" if value < 100 else f"{float(f'{value:.3g}'):,.0f}"
    return text.rstrip(".").replace(",", " ")


def table(title: str, lines: list[tuple[str, list[float | None]]]) -> str:
    """Formats lines of (title, figures) as a table, without those that have no figure. No winner is marked, because it may be noise."""
    head = " | ".join(["", title, *PROXIES.values(), ""]).strip()
    text = [head, "|---" * (head.count("|") - 1) + "|"]
    for name, values in lines:
        if any(value is not None for value in values):
            cells = ["-" if value is None else rounded(value) for value in values]
            text.append(" | ".join(["", name, *cells, ""]).strip())
    return "\n".join(text) + "\n"


def growth(points: list[dict[str, str]]) -> str:
    head, *lines = (" | ".join(line) for line in (GROWTH.values(), *([point[key] for key in GROWTH] for point in points)))
    return f"| {head} |\n" + "|---" * len(GROWTH) + "|\n" + "".join(f"| {line} |\n" for line in lines)


def million(results: Results, points: list[dict[str, str]]) -> str:
    """Estimates the GB for a million connections: idle memory, plus kernel memory for two sockets each, from the largest run."""
    kernel = 2 * float(max(points, key=lambda point: int(point["connections"]))["kernel bytes per socket"])
    lines = []
    for row, word in (("idle-plain", "plain"), ("idle-tls", "TLS")):
        values = [value and (value + kernel) / 1000 for value in measured(results, row, "bytes")]
        lines.append((word, values))
    return table("GB of memory", lines)


def publish(folder: pathlib.Path, repository: pathlib.Path) -> None:
    """Writes the results of `folder` between the markers of docs/performance.md, and into the lines of README.md that name a row."""
    results = load(folder)
    if not results["rows"]:
        raise SystemExit(f"{folder} has no results")
    parts = {
        "headlines": table("one core", [(one.title, one.values(results)) for one in HEADLINES]),
        "machine": machine(results),
    }
    if (folder / "scale.json").exists():
        points = json.loads((folder / "scale.json").read_text())
        parts |= {"scale": growth(points), "million": million(results, points)}
    page = repository / "docs" / "performance.md"
    text = page.read_text()
    for name, part in parts.items():
        marker = f"<!-- {name}: written by scripts/bench.sh --publish -->\n"
        before, rest = text.split(marker)
        text = before + marker + part + rest[rest.index("<!-- end -->") :]
    page.write_text(text)

    def line(found: re.Match[str]) -> str:
        headline = next(one for one in HEADLINES if one.row == found["row"])
        own, *others = headline.values(results)
        others = [value for value in others if value is not None]
        if own is None or not others:
            return found[0]
        best = max(others) if headline.budget else min(others)
        return f"{found['title']} {rounded(own)} | {rounded(best)} {found['marker']}"

    readme = repository / "README.md"
    readme.write_text(re.sub(r"(?m)^(?P<title>\|[^|]*\|).*(?P<marker><!-- figure: (?P<row>\S+) -->)", line, readme.read_text()))
    print(f"written: {page}, {readme}")
