"""Plays recorded incidents to the dashboard's queries and to the alert rules, with promtool; scripts/deploy/check-deploy.sh runs it.

The dashboard has to count the devices that were connected, to show an outage, and to mark each restart and reload. The alerts and the
dashboard have to name the brokers with the target labels that the Prometheus operator derives from the chart's monitors.
"""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator

import yaml
from releases import ROOT, Json, render

DASHBOARD = json.loads((ROOT / "deploy/grafana/tidegate.json").read_text())
INCIDENTS = yaml.safe_load((ROOT / "deploy/prometheus/incidents.test.yml").read_text())["tests"]
# The series in which a recording has the true number of devices.
DEVICES = "connected_devices"
BROKERS = [f"10.0.0.{last}:1883" for last in (11, 12, 13)]
MONITORS = (("podMonitor", "PodMonitor", "podMetricsEndpoints"), ("serviceMonitor", "ServiceMonitor", "endpoints"))


def with_defaults(query: str) -> str:
    """Replaces the dashboard's variables, as Grafana does when all tiers, instances and pools are selected."""
    return re.sub(r"\$(tier|instance|pool)\b", ".*", query)


def panel_queries(title: str) -> list[str]:
    queries = [with_defaults(panel["targets"][0]["expr"]) for panel in DASHBOARD["panels"] if panel["title"] == title]
    assert queries, f"the dashboard has no panel {title}"
    return queries


def expect(query: str, at: str, samples: dict[str, int]) -> Json:
    """`samples` has the value of each set of labels."""
    return {"expr": query, "eval_time": at, "exp_samples": [{"labels": labels, "value": value} for labels, value in samples.items()]}


def has_series(incident: Json, pattern: str) -> bool:
    return any(re.match(pattern, series["series"]) for series in incident["input_series"])


def counts_of_clients() -> Iterator[Json]:
    """The count may be off by a tenth for no more than one scrape, because the instances are not scraped at the same moment."""
    counted = [incident for incident in INCIDENTS if has_series(incident, DEVICES)]
    assert counted, "no recording has the number of devices"
    for incident in counted:
        checks = []
        for query in panel_queries("Connected clients"):
            error = f"abs(({query} or vector(0)) - sum({DEVICES})) / sum({DEVICES})"
            lasting = f"min_over_time(({error})[29s:15s])"
            checks.append(expect(f"max_over_time({lasting}[18m:15s]) < bool 0.1", "20m", {"{}": 1}))
        yield incident | {"promql_expr_test": checks}


def given(values: dict[str, str], checks: list[Json]) -> Json:
    """`values` has the samples of each series, 15 s apart."""
    return {
        "interval": "15s",
        "input_series": [{"series": name, "values": text} for name, text in values.items()],
        "promql_expr_test": checks,
    }


def tile(title: str, at: str, value: int | None) -> Json:
    """None expects no data."""
    return expect(panel_queries(title)[0], at, {} if value is None else {"{}": value})


def outages() -> Iterator[Json]:
    """Tier x leaves discovery after two minutes, and tier y after five. Without any instance, no tile may claim that all is well."""
    values = {}
    for tier, samples in (("x", 8), ("y", 20)):
        target = f'job="tidegate",namespace="{tier}",instance="{tier}:9090"'
        values[f"up{{{target}}}"] = f"1x{samples} stale"
        values[f'tidegate_endpoint_state{{{target},pool="p",endpoint="b",state="up"}}'] = f"1x{samples} stale"
        values[f"tidegate_connections_joined{{{target}}}"] = f"30x{samples} stale"
    shown = {
        "Instances that do not answer": (0, 1, None),
        "Pools without a broker": (0, 0, None),
        "Brokers out of use": (0, 0, None),
        "Connected clients": (60, 30, None),
    }
    yield given(values, [tile(title, at, value) for title, row in shown.items() for at, value in zip(("1m", "4m", "6m"), row, strict=True)])

    # The alert for the loss of all tiers has no namespace, and must not vanish when a tier is selected.
    (table,) = (panel["targets"][0]["expr"] for panel in DASHBOARD["panels"] if panel["title"] == "Alerts")
    down = 'ALERTS{alertname="TidegateTierDown",alertstate="firing"}'
    of_other_tier = 'ALERTS{alertname="TidegateSpread",alertstate="firing",namespace="y"}'
    yield given({down: "1x8", of_other_tier: "1x8"}, [expect(table.replace("$tier", "x"), "1m", {down: 1})])


def lost_instances() -> Json:
    """One instance of each tier has crashed. That of x has left discovery, and that of y is still a target, so it may not count twice.

    An earlier one has been replaced, and is still listed as lost.
    """
    values = {'up{job="tidegate",namespace="y",instance="dead"}': "0x8"}
    for tier in "xy":
        for instance in "ab":
            target = f'job="tidegate",namespace="{tier}",instance="{instance}"'
            values[f"up{{{target}}}"] = "1x8"
            values[f'tidegate_cluster_members{{{target},state="lost"}}'] = "2x8"
            values[f"tidegate_cluster_lacking_members{{{target}}}"] = "1x8"
    return given(values, [tile("Instances that do not answer", "1m", 2)])


def colours_of_brokers() -> Iterator[Json]:
    """A broker that the top row counts as out of use is not blue in the timeline. Brokers that hang are mostly half-open."""
    (panel,) = (panel for panel in DASHBOARD["panels"] if panel["title"] == "State of each broker")
    mapping = panel["fieldConfig"]["defaults"]["mappings"][0]["options"]
    (query,) = panel_queries(panel["title"])
    for state in ("half_open", "ejected", "down"):
        (value,) = (int(value) for value, shown in mapping.items() if shown["text"] == state and "blue" not in shown["color"])
        series = {f'tidegate_endpoint_state{{pool="p",endpoint="b",state="{state}"}}': "1x8"}
        yield given(series, [tile("Brokers out of use", "1m", 1), expect(query, "1m", {'{pool="p",endpoint="b"}': value})])


def pools_without_a_broker() -> Json:
    """As for TidegateNoEndpoint: DNS has never had a broker for one pool, and the only broker of another one hangs."""
    values = {
        'tidegate_discovery_endpoints{instance="a",pool="unnamed"}': "0x8",
        'tidegate_endpoint_state{instance="a",pool="hung",endpoint="b",state="up"}': "0x8",
        'tidegate_endpoint_state{instance="a",pool="hung",endpoint="b",state="half_open"}': "1x8",
        'tidegate_endpoint_last_resort{instance="a",pool="hung",endpoint="b"}': "1x8",
        'tidegate_endpoint_state{instance="a",pool="on_trial",endpoint="c",state="half_open"}': "1x8",
        'tidegate_endpoint_last_resort{instance="a",pool="on_trial",endpoint="c"}': "0x8",
    }
    (plot,) = panel_queries("Brokers that take clients")
    usable = {'{pool="unnamed"}': 0, '{pool="hung"}': 0, '{pool="on_trial"}': 1}
    return given(values, [tile("Pools without a broker", "1m", 2), expect(plot, "1m", usable)])


def instances_heard() -> Iterator[Json]:
    """The old processes of an upgrade are members, too, but each of the three instances still has two others."""
    (query,) = panel_queries("Other instances that each instance hears")
    upgrades = [incident for incident in INCIDENTS if has_series(incident, '.*state="leaving"') and has_series(incident, DEVICES)]
    assert upgrades, "no recording has an upgrade of a tier"
    for incident in upgrades:
        yield incident | {"promql_expr_test": [expect(query, "10m", {f'{{instance="lb-{number}:9090"}}': 2 for number in (1, 2, 3)})]}


def marks(step_minutes: int) -> Iterator[Json]:
    """Each event gets a mark, wherever it falls between two steps of the query. Grafana lengthens the step with the range."""
    step = f"{step_minutes}m"
    queries = {mark["name"]: with_defaults(mark["expr"]).replace("$__interval", step) for mark in DASHBOARD["annotations"]["list"]}
    moments = range(40, 40 + 4 * step_minutes)

    for name, metric in (("Restarts", "process_start_time_seconds"), ("Reloads", "tidegate_reloads_total")):
        # In the last one, the instance was away for three minutes.
        changes = [f"1x{before} 2x80" for before in moments] + ["1x40 stale _x12 2x80"]
        values = {f'{metric}{{job="tidegate",instance="{number}"}}': text for number, text in enumerate(changes)}
        query = f"sum by (instance) (count_over_time(({queries[name]})[20m:{step}]))"
        yield given(values, [expect(query, "20m", {f'{{instance="{number}"}}': 1 for number in range(len(changes))})])

    values = {f'ALERTS{{alertname="TidegateInstanceFull",alertstate="firing",instance="{at}"}}': f"_x{at} 1 stale" for at in moments}
    yield given(values, [expect(f"count(count_over_time(({queries['Alerts']})[20m:{step}]))", "20m", {"{}": len(values)})])


def target_labels(endpoint: Json) -> dict[str, str]:
    """Returns the labels that the operator gives to the targets of this endpoint of a monitor, beside job and instance."""
    labels = {"namespace": "mqtt", "pod": "tidegate-0", "container": "tidegate", "service": "tidegate-admin", "endpoint": endpoint["port"]}
    assert not endpoint.get("honorLabels"), "this check does not know honorLabels"
    for rule in endpoint.get("relabelings", []):
        assert rule["action"] == "labeldrop", f"this check does not know the action {rule['action']}"
        labels = {name: value for name, value in labels.items() if not re.fullmatch(rule["regex"], name)}
    return labels


def scraped(incident: Json, target: dict[str, str]) -> Json:
    """Adds the labels of the target to each series. Prometheus renames a label of the metric that has the same name as one of those."""
    relabelled = []
    for series in incident["input_series"]:
        name, _, own = series["series"].partition("{")
        labels = {f"exported_{label}" if label in target else label: value for label, value in re.findall(r'(\w+)="([^"]*)"', own)}
        text = ",".join(f'{label}="{value}"' for label, value in (labels | target).items())
        relabelled.append(series | {"series": f"{name}{{{text}}}"})
    return incident | {"input_series": relabelled}


def with_the_operator() -> Iterator[Json]:
    """The first incident is the death of a broker, and those that count the devices have the clients of each broker."""
    dead_broker = INCIDENTS[0]
    task = next(incident for incident in INCIDENTS if has_series(incident, DEVICES))
    named = [f'{{endpoint="{broker}"}}' for broker in BROKERS]
    alerts = expect('count by (endpoint) (ALERTS{alertname="TidegateEndpointOut"})', "10m", {named[0]: 1})
    out = [expect(query, "10m", {"{}": 1}) for query in panel_queries("Brokers out of use")]
    lines = [expect(f"count by (endpoint) ({query})", "10m", dict.fromkeys(named, 1)) for query in panel_queries("Clients per broker")]
    for value, kind, endpoints in MONITORS:
        (endpoint,) = render({value: {"enabled": True}})[f"{kind}/tidegate"]["spec"][endpoints]
        for incident, checks in ((dead_broker, [alerts, *out]), (task, lines)):
            yield scraped(incident, target_labels(endpoint)) | {"promql_expr_test": incident["promql_expr_test"] + checks}


def passes(tests: list[Json], rule_files: list[str]) -> bool:
    with tempfile.NamedTemporaryFile("w", suffix=".yml") as file:
        json.dump({"rule_files": rule_files, "evaluation_interval": "15s", "tests": tests}, file)
        file.flush()
        return subprocess.run(["promtool", "test", "rules", file.name], check=False).returncode == 0


def main() -> int:
    faults = [*outages(), lost_instances(), *colours_of_brokers(), pools_without_a_broker()]
    of_dashboard = passes([*counts_of_clients(), *faults, *instances_heard(), *marks(1), *marks(5)], [])
    of_monitors = passes(list(with_the_operator()), [str(ROOT / "deploy/prometheus/rules.yml")])
    return 0 if of_dashboard and of_monitors else 1


if __name__ == "__main__":
    sys.exit(main())
