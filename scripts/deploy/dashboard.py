"""Checks that Grafana knows every setting of the dashboard, by Grafana's own types; scripts/deploy/check-deploy.sh runs it.

It also refuses settings with which a panel would mislead. Grafana does not run here, so each such rule names its place in Grafana's source.
tests/it/deploy.rs and queries.py check the queries.
"""

import json
import pathlib
import sys
from collections.abc import Iterator
from typing import Any

from grafana_foundation_sdk.cog import encoder, plugins
from grafana_foundation_sdk.models import dashboard

FILE = pathlib.Path(__file__).resolve().parents[2] / "deploy/grafana/tidegate.json"
# Settings of annotations that only Prometheus has.
OF_PROMETHEUS = {"step", "titleFormat", "textFormat"}
# Missing data is an outage for this tile. For the others it may be harmless, as in a tier without TLS.
TILE_OF_AN_OUTAGE = "Instances that do not answer"
RED, GREY = "dark-red", "#808080"

Panel = dict[str, Any]


def unknown(written, read, path=""):
    """Yields the settings that are lost in a round trip through Grafana's types."""
    if isinstance(written, dict):
        for key, value in written.items():
            if key not in read:
                yield f"{path}.{key}"
            else:
                yield from unknown(value, read[key], f"{path}.{key}")
    elif isinstance(written, list):
        for index, (one, other) in enumerate(zip(written, read, strict=True)):
            yield from unknown(one, other, f"{path}[{index}]")


def timeline_faults(panel: Panel) -> Iterator[str]:
    """With colours from thresholds, a timeline replaces each value by its step and ignores the mappings (TimelineChart/utils.ts)."""
    field = panel["fieldConfig"]["defaults"]
    if field.get("color", {}).get("mode") != "fixed":
        yield "its states get their own text and colour only with the colour mode fixed"
    healthy, *others = field["mappings"][0]["options"].values()
    for state in others:
        if state["color"] == healthy["color"]:
            yield f"the state {state['text']} has the colour of {healthy['text']}"


def tile_faults(panel: Panel) -> Iterator[str]:
    """A tile shows the last value of a range, however old (fieldDisplay.ts).

    Without a mapping, missing data and 0/0 get the colour of the first threshold step (displayProcessor.ts), which means healthy or expired.
    """
    if not all(target.get("instant") for target in panel["targets"]):
        yield "without an instant query, it keeps its last value in an outage"
    special = [mapping["options"] for mapping in panel["fieldConfig"]["defaults"].get("mappings", []) if mapping["type"] == "special"]
    colours = [options["result"].get("color") for options in special if options["match"] == "null+nan"]
    wanted = RED if panel["title"] == TILE_OF_AN_OUTAGE else GREY
    if colours != [wanted]:
        yield f"it needs a mapping that gives null and NaN the colour {wanted}"


def plot_faults(panel: Panel) -> Iterator[str]:
    """A filter such as `> 0`, or a quantile of few connects, leaves single values between gaps, and those have no line (TimeSeries/utils.ts)."""
    if panel["fieldConfig"]["defaults"]["custom"]["showPoints"] == "never":
        yield "without points, it hides a short incident in a long range"


RULES = {"state-timeline": timeline_faults, "stat": tile_faults, "bargauge": tile_faults, "timeseries": plot_faults}


def main():
    plugins.register_default_plugins()
    written = json.loads(FILE.read_text())
    read = json.loads(encoder.JSONEncoder().encode(dashboard.Dashboard.from_json(written)))
    lost = [path for path in unknown(written, read) if not (path.startswith(".annotations") and path.split(".")[-1] in OF_PROMETHEUS)]
    faults = [f"Grafana has no setting {path}" for path in lost]
    for panel in written["panels"]:
        if rule := RULES.get(panel["type"]):
            faults += [f"{panel['title']}: {fault}" for fault in rule(panel)]
    for fault in faults:
        print(f"  FAILED {FILE.name}: {fault}", file=sys.stderr)
    if faults:
        sys.exit(1)
    print(f"Grafana's types: {len(written['panels'])} panels in {FILE.name}")


if __name__ == "__main__":
    main()
