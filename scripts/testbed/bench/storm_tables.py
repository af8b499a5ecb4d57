"""What the manual and the README show of the storm of impatient clients.

They show counts, because a rounded share would hide a single client that stayed out.
"""

from .files import COSTLY_KEY_BITS
from .loads import IMPATIENT_CLIENTS
from .report import table
from .results import Results, Series

# The columns of the manual's table, with row and contender.
COLUMNS = {
    "tidegate": ("impatient", "installed"),
    "HAProxy": ("impatient", "haproxy"),
    "HAProxy, tuned": ("impatient-tuned", "haproxy"),
    "NGINX": ("impatient", "nginx"),
    "NGINX, tuned": ("impatient-tuned", "nginx"),
}
README_ROW_START = "| devices connected a minute into a TLS reconnect storm"
# By how many clients tidegate's worst run has to beat the best run of untuned HAProxy. Three runs cannot tell a small lead from chance.
LEAD_MIN = IMPATIENT_CLIENTS // 10


def manual_table(results: Results) -> str:
    lines = [
        [title, *(_each_run(results, column, figure) for column in COLUMNS)]
        for title, figure in (("clients that are in after 60 s", "got_in"), ("seconds until all are in", "all_in_s"))
    ]
    head = [f"{IMPATIENT_CLIENTS} clients, RSA-{COSTLY_KEY_BITS} key", *COLUMNS]
    return table(head, lines) + "\nEach cell lists all runs. A dash means that not all clients got in.\n"


def readme_row(results: Results) -> str:
    """Returns an empty text unless tidegate leads in all runs."""
    own, haproxy, tuned = (_got_in(results, column) for column in ("tidegate", "HAProxy", "HAProxy, tuned"))
    if min(own) - max(haproxy) < LEAD_MIN:
        return ""
    title = f"{README_ROW_START}, of {IMPATIENT_CLIENTS} ([RSA-{COSTLY_KEY_BITS} key](docs/performance.md#impatient-clients))"
    # The column's head names the HAProxy of the other rows.
    return f"{title} | {results.versions()['haproxy']}: {_range(haproxy)} ({_range(tuned)} if tuned) | **{_range(own)}** |\n"


def _each_run(results: Results, column: str, figure: str) -> str:
    return ", ".join("-" if value is None else f"{value:.0f}" for value in results.values(Series(*COLUMNS[column], figure)))


def _got_in(results: Results, column: str) -> list[int]:
    return [round(value) for value in results.values(Series(*COLUMNS[column], "got_in")) if value is not None]


def _range(counts: list[int]) -> str:
    return str(counts[0]) if len(set(counts)) == 1 else f"{min(counts)} to {max(counts)}"
