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


RULES = {"state-timeline": timeline_faults}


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
