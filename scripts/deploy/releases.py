"""Checks of the chart over the life of a release: earlier values, what it reads from the cluster, and what it must never render.

Each check yields its faults. A copy of the chart stands in for a cluster: its `lookup` reads from a file.
"""

import base64
import copy
import json
import pathlib
import re
import shutil
import subprocess
import tempfile
import tomllib
from collections.abc import Iterator
from typing import Any

import helm_python
import yaml

ROOT = pathlib.Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/tidegate"
MUTUAL_TLS = yaml.safe_load((CHART / "values-mtls.yaml").read_text())
# The values that the manual shows.
ADMIN_TLS = yaml.safe_load(
    re.findall(r"## TLS for the admin API.*?```yaml(.*?)```", (ROOT / "docs/kubernetes.md").read_text(), re.DOTALL)[0]
)
LOOKUP = "lookup (index . 1) (index . 2) (first .).Release.Namespace (index . 3)"
FROM_FILE = 'get ((first .).Files.Get "cluster.json" | fromJson) (printf "%s/%s" (index . 2) (index . 3)) | default dict'

Json = dict[str, Any]
Objects = dict[str, Json]


def with_service_type(values: Json) -> Json:
    """Adds the value that the chart demands."""
    return values | {"service": {"type": "LoadBalancer"} | values.get("service", {})}


def render(values: Json, chart: pathlib.Path = CHART, is_upgrade: bool = False) -> Objects:
    return render_as_given(with_service_type(values), chart, is_upgrade)


def render_as_given(values: Json, chart: pathlib.Path = CHART, is_upgrade: bool = False) -> Objects:
    """Returns the objects by KIND/NAME."""
    with helm_python.Chart.load(str(chart)) as loaded:
        rendered = loaded.render(values, name="tidegate", namespace="mqtt", is_install=not is_upgrade, is_upgrade=is_upgrade)
    documents = (document for name, text in rendered.items() if not name.endswith("NOTES.txt") for document in yaml.safe_load_all(text))
    return {f"{document['kind']}/{document['metadata']['name']}": document for document in documents if document}


def render_in(cluster: Objects, values: Json, is_upgrade: bool = True, defaults: pathlib.Path = CHART) -> Objects:
    """Renders as `helm install` or `helm upgrade` would with these objects. `--reuse-values` has the defaults of the installed chart."""
    with tempfile.TemporaryDirectory() as folder:
        chart = shutil.copytree(CHART, pathlib.Path(folder, "tidegate"))
        shutil.copy(defaults / "values.yaml", chart)
        template = chart / "templates/_cluster.tpl"
        assert LOOKUP in template.read_text(), "the chart reads the cluster in another way"
        template.write_text(template.read_text().replace(LOOKUP, FROM_FILE))
        secrets = {"items": [found for found in cluster.values() if found["kind"] == "Secret"]}
        (chart / "cluster.json").write_text(json.dumps(cluster | {"Secret/": secrets}))
        return render(values, chart, is_upgrade)


def released_chart() -> pathlib.Path | None:
    """The chart of the last release. None: this clone lacks that commit."""
    source = subprocess.check_output([ROOT / "scripts/package/build-released.sh", "--source"], text=True).strip()
    return pathlib.Path(source, "deploy/helm/tidegate") if source else None


def render_released(released: pathlib.Path, values: Json) -> Objects:
    """Renders the released chart with today's version, which labels and the image's tag are meant to follow."""
    with tempfile.TemporaryDirectory() as folder:
        chart = shutil.copytree(released, pathlib.Path(folder, "tidegate"))
        shutil.copy(CHART / "Chart.yaml", chart)
        return render(values, chart)


def of_kind(objects: Objects, kind: str) -> Objects:
    return {name: found for name, found in objects.items() if found["kind"] == kind}


def configuration(objects: Objects) -> Json:
    """The one that the pods mount."""
    (workload,) = (of_kind(objects, "Deployment") | of_kind(objects, "DaemonSet")).values()
    (name,) = (volume["configMap"]["name"] for volume in workload["spec"]["template"]["spec"]["volumes"] if volume["name"] == "config")
    return tomllib.loads(objects[f"ConfigMap/{name}"]["data"]["tidegate.toml"])


def lost(old: Any, new: Any, path: str = "") -> Iterator[str]:
    """Yields the paths at which `new` lacks or changes something of `old`. Lists may grow and change their order."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key, value in old.items():
            yield from lost(value, new.get(key), f"{path}.{key}")
    elif isinstance(old, list) and isinstance(new, list):
        for index, value in enumerate(old):
            yield from min((list(lost(value, other, f"{path}[{index}]")) for other in new), key=len, default=[path])
    elif old != new:
        yield f"{path}: {old!r} became {new!r}"


def without_texts(objects: Any) -> Any:
    """Leaves only the uid of the dashboard, and no description of an alert. A release may change what people read."""
    objects = copy.deepcopy(objects)
    for found in of_kind(objects, "ConfigMap").values():
        if dashboard := found["data"].get("tidegate.json"):
            found["data"]["tidegate.json"] = json.loads(dashboard)["uid"]
    for found in of_kind(objects, "PrometheusRule").values():
        for rule in (rule for group in found["spec"]["groups"] for rule in group["rules"]):
            rule.get("annotations", {}).pop("description", None)
    return objects


def released_values(released: pathlib.Path, sets: dict[str, Json]) -> Iterator[str]:
    """The values of the released chart give the same configuration, and objects that have all they had."""
    for name, values in sets.items():
        old = render_released(released, values)
        wanted = configuration(old)
        # The configuration is compared below. Hooks have a copy of it, and the name of the ConfigMap its checksum.
        for hook in (of_kind(old, "Pod") | of_kind(old, "Job")).values():
            hook["spec"].get("template", hook)["metadata"]["annotations"].pop("tidegate/config")
        (config_map,) = (key for key, found in of_kind(old, "ConfigMap").items() if "tidegate.toml" in found["data"])
        del old[config_map]
        for workload in (of_kind(old, "Deployment") | of_kind(old, "DaemonSet")).values():
            pod = workload["spec"]["template"]["spec"]
            pod["volumes"] = [volume for volume in pod["volumes"] if volume["name"] != "config"]
        for way, new in (("values", render(values)), ("--reuse-values", render_in({}, values, defaults=released))):
            yield from (f"{name}, {way}: {path}" for path in lost(without_texts(old), without_texts(new)))
            if configuration(new) != wanted:
                yield f"{name}, {way}: the configuration has changed to {configuration(new)}"


def service_type() -> Iterator[str]:
    """No port is opened unasked, and no upgrade changes the Service by itself."""
    for is_upgrade in (False, True):
        try:
            render_as_given({}, is_upgrade=is_upgrade)
            yield f"the chart chooses a type, with is_upgrade={is_upgrade}"
        except helm_python.HelmError as error:
            if "service.type" not in str(error):
                yield f"the refusal does not name service.type: {error}"
    for wanted in ("ClusterIP", "NodePort", "LoadBalancer"):
        services = of_kind(render({"service": {"type": wanted}}), "Service")
        found = {name: service["spec"]["type"] for name, service in services.items() if "type" in service["spec"]}
        if found != {"Service/tidegate": wanted}:
            yield f"with {wanted}, the types are {found}"


def secrets() -> Iterator[str]:
    first, second = (of_kind(render_in({}, {}, is_upgrade=False), "Secret") for _ in range(2))
    if first.keys() != {"Secret/tidegate", "Secret/tidegate-tls"}:
        yield f"an installation makes {list(first)}"
    for name, secret in first.items():
        if secret["metadata"]["annotations"] != {"helm.sh/hook": "pre-install"}:
            yield f"{name} is part of the release, so a rollback would change it"
        if secret["data"].items() & second[name]["data"].items():
            yield f"{name} is the same in two installations"
    if len(base64.b64decode(base64.b64decode(first["Secret/tidegate"]["data"]["gossip.keys"]))) != 32:
        yield "the gossip key does not have 32 bytes"
    if first["Secret/tidegate"]["data"]["read.token"] == first["Secret/tidegate"]["data"]["admin.token"]:
        yield "read.token is the same as admin.token"
    for when, objects in {
        "without a cluster": render({}),
        "although they exist": render_in(first, {}, is_upgrade=False),
        "in an upgrade": render_in({}, {}),
        "with other names": render_in({}, {"secretName": "own", "tls": {"secretName": "own-tls"}}, is_upgrade=False),
        "with createSecrets=false": render_in({}, {"createSecrets": False}, is_upgrade=False),
    }.items():
        if of_kind(objects, "Secret"):
            yield f"Secrets are made {when}"


def bad_configuration() -> Iterator[str]:
    """The ConfigMap of the pods that serve stays as it is, however many upgrades fail."""
    cluster = render({})
    serving = {name: {"data": found["data"]} for name, found in of_kind(cluster, "ConfigMap").items()}
    cluster["Deployment/tidegate"]["status"] = {"replicas": 3, "updatedReplicas": 3}
    for typo in ("levle", "lvel", "lvel"):
        cluster = render_in(cluster, {"settings": {"log": {typo: "debug"}}})
        cluster["Deployment/tidegate"]["status"] = {"replicas": 6, "updatedReplicas": 3}
        yield from (f"after the typo {typo}: {path}" for path in lost(serving, cluster))
        if typo not in cluster["Job/tidegate-check"]["spec"]["template"]["metadata"]["annotations"]["tidegate/config"]:
            yield "the Job does not check the new configuration"
    if of_kind(render({"podAnnotations": {"vault.hashicorp.com/agent-inject": "true"}}, is_upgrade=True), "Job"):
        yield "the Job runs without the files that an injector writes"
    cluster["Deployment/tidegate"]["status"] = {"replicas": 3, "updatedReplicas": 3}
    if len(of_kind(render_in(cluster, {}), "ConfigMap")) != 2:
        yield "ConfigMaps pile up"


def autoscaling() -> Iterator[str]:
    values, cluster = {"autoscaling": {"enabled": True}}, render({})
    for replicas in (3, 7):
        cluster["Deployment/tidegate"]["spec"]["replicas"] = replicas
        cluster = render_in(cluster, values)
        if cluster["Deployment/tidegate"]["spec"].get("replicas") != replicas:
            yield f"an upgrade does not keep {replicas} replicas"
    cluster = render(values)
    cluster["Deployment/tidegate"]["spec"]["replicas"] = 7
    if "replicas" in render_in(cluster, values)["Deployment/tidegate"]["spec"]:
        yield "an upgrade takes the replicas from an autoscaler that has always had them"
    if render_in(render({}), {"autoscaling": {"enabled": True, "minReplicas": 4}})["Deployment/tidegate"]["spec"].get("replicas") != 4:
        yield "a revision has fewer replicas than its autoscaler allows"
    # Helm 3 updates, which resets a field whoever owns it. Helm 4 applies.
    for operation, owners, expected in (("Apply", ["autoscaler"], None), ("Apply", [], 3), ("Update", ["autoscaler"], 3)):
        cluster = render_in(render({}), values)
        managers = [{"manager": "helm", "operation": operation, "fieldsV1": {"f:spec": {"f:selector": {}, "f:replicas": {}}}}]
        managers += [{"manager": owner, "operation": "Update", "fieldsV1": {"f:spec": {"f:replicas": {}}}} for owner in owners]
        cluster["Deployment/tidegate"]["metadata"]["managedFields"] = managers
        if (found := render_in(cluster, values)["Deployment/tidegate"]["spec"].get("replicas")) != expected:
            yield f"replicas is {found} after an {operation} by Helm, with the other owners {owners}"


def settings() -> Iterator[str]:
    # Helm reads all numbers of a values file as floats.
    pool = {"join_rate": 2e6, "health": {"interval": None}}
    listener = {"allow": ['a "b"\\\n<c>'], "a.b": False, "part": 0.5}
    values = {"maxConnections": 1e6, "drainRate": 1e6, "brokers": {"maxConnections": 1e6}}
    found = configuration(render(values | {"settings": {"pools": {"emqx": pool}, "listeners": {"mqtt": listener}}}))
    emqx = found["pools"]["emqx"]
    numbers = [found["limits"]["max_connections"], found["drain"]["rate"], emqx["max_connections"], emqx["join_rate"]]
    if str(numbers) != "[1000000, 1000000, 1000000, 2000000]":
        yield f"integers became {numbers}"
    yield from lost(listener | {"name": "mqtt", "bind": "0.0.0.0:1883"}, found["listeners"][0])
    if emqx["health"] != {"probe": "http", "fallback_path": "/api/v5/status"}:
        yield f"null removes no key: {emqx['health']}"


def mutual_tls() -> Iterator[str]:
    """The example leaves no way in without a certificate, and its files can be replaced."""
    objects = render(MUTUAL_TLS)
    for listener in configuration(objects)["listeners"]:
        if "client_ca" not in listener.get("tls", {}):
            yield f"the listener {listener['name']} demands no certificate"
        elif listener["tls"].get("on_revoked") != "close":
            yield f"the listener {listener['name']} keeps revoked devices"
    (container,) = objects["Deployment/tidegate"]["spec"]["template"]["spec"]["containers"]
    for where, ports in (
        ("the Service", objects["Service/tidegate"]["spec"]["ports"]),
        ("the NetworkPolicy", objects["NetworkPolicy/tidegate"]["spec"]["ingress"][0]["ports"]),
        ("the pod", container["ports"]),
    ):
        if any("mqtt" in port.values() for port in ports):
            yield f"{where} has the plain port"
    if any("subPath" in mount for mount in container["volumeMounts"]):
        yield "a file that is mounted with subPath is never updated"


def evacuations() -> Iterator[str]:
    """Without an API key, only an explicit time moves clients, because a rebalance looks like an evacuation."""
    for brokers, expected in (
        ({}, None),
        ({"apiKeySecret": "key"}, "5s"),
        ({"apiKeySecret": "key", "emptyEvacuatingAfter": "9s"}, "9s"),
        ({"apiKeySecret": "key", "probe": "mqtt"}, None),
        ({"emptyEvacuatingAfter": "9s"}, "9s"),
    ):
        if (found := configuration(render({"brokers": brokers}))["pools"]["emqx"].get("empty_evacuating_after")) != expected:
            yield f"with {brokers}, empty_evacuating_after is {found}"


def holds() -> Iterator[str]:
    """Only the user turns holds on. Until then, the notes name the value for it."""
    for values, expected in (
        ({}, None),
        ({"brokers": {"apiKeySecret": "key"}}, None),
        ({"settings": {"goodbye": {"hold": "0s"}}}, "0s"),
        ({"settings": {"goodbye": {"hold": "30s"}}}, "30s"),
        ({"extraConfig": '[goodbye]\nhold = "30s"\n'}, "30s"),
    ):
        if (found := configuration(render(values)).get("goodbye", {}).get("hold")) != expected:
            yield f"with {values}, goodbye.hold is {found}"
        with helm_python.Chart.load(str(CHART)) as chart:
            (notes,) = (text for name, text in chart.render(with_service_type(values)).items() if name.endswith("NOTES.txt"))
        if ("settings.goodbye.hold" in notes) == (expected == "30s"):
            yield f"with {values}, the notes are wrong about wills"


def check_of_named_brokers() -> Iterator[str]:
    """Brokers that need not be EMQX get the MQTT check only with a login."""
    for health, expected in (({}, "tcp"), ({"username": "tidegate"}, "mqtt")):
        values = {"brokers": {"name": "mosquitto"}, "settings": {"pools": {"emqx": {"health": health}}} if health else {}}
        if (found := configuration(render(values))["pools"]["emqx"]["health"]["probe"]) != expected:
            yield f"with {values}, health.probe is {found}"


def fallback_path() -> Iterator[str]:
    """Only the check of EMQX 5 and later gets that path. Another probe would refuse the key."""
    for brokers, health, expected in (
        ({}, {}, "/api/v5/status"),
        ({"name": "emqx-headless", "probe": "http"}, {}, "/api/v5/status"),
        ({"httpPort": 8081}, {}, None),
        ({}, {"probe": "mqtt"}, None),
        ({}, {"path": "/ready"}, None),
        ({}, {"fallback_path": ""}, ""),
    ):
        values = {"brokers": brokers, "settings": {"pools": {"emqx": {"health": health}}}}
        if (found := configuration(render(values))["pools"]["emqx"]["health"].get("fallback_path")) != expected:
            yield f"with {values}, health.fallback_path is {found}"


def monitoring() -> Iterator[str]:
    objects = render({"prometheusRule": {"enabled": True}, "dashboard": {"enabled": True}})
    if objects["PrometheusRule/tidegate"]["spec"] != yaml.safe_load((ROOT / "deploy/prometheus/rules.yml").read_text()):
        yield "the PrometheusRule differs from deploy/prometheus/rules.yml"
    linked = render({"prometheusRule": {"enabled": True, "manualUrl": "https://git.example.com/tidegate/"}})
    rule = {"record": "tidegate:manual", "expr": "vector(1)", "labels": {"url": "https://git.example.com/tidegate"}}
    if linked["PrometheusRule/tidegate"]["spec"]["groups"][-1]["rules"] != [rule]:
        yield "prometheusRule.manualUrl does not record tidegate:manual"
    if objects["ConfigMap/tidegate-dashboard"]["data"]["tidegate.json"] != (ROOT / "deploy/grafana/tidegate.json").read_text():
        yield "the dashboard differs from deploy/grafana/tidegate.json"


def tokens() -> Iterator[str]:
    """A monitor gets the token that only reads, whatever readToken says. admin.token writes, and commands in the pods use it."""
    admin, read = "/etc/tidegate/secrets/admin.token", "/etc/tidegate/secrets/read.token"
    monitors = (("podMonitor", "PodMonitor", "podMetricsEndpoints"), ("serviceMonitor", "ServiceMonitor", "endpoints"))
    for values in ({}, {"readToken": False}, {"readToken": True}):
        for value, kind, endpoints in monitors:
            objects = render(values | {value: {"enabled": True}})
            yield from lost(
                [{"authorization": {"credentials": {"key": "read.token"}}}], objects[f"{kind}/tidegate"]["spec"][endpoints], kind
            )
            yield from lost({"token_file": read, "write_token_file": admin}, configuration(objects)["admin"], "admin")
            (container,) = objects["Deployment/tidegate"]["spec"]["template"]["spec"]["containers"]
            yield from lost([{"name": "TIDEGATE_TOKEN_FILE", "value": admin}], container["env"], "env")


def admin_tls() -> Iterator[str]:
    """`helm test` speaks HTTPS exactly where the API has TLS, however the configuration spells that."""
    admin = '[admin]\nbind = "[::]:9090"\n\n'
    for values, scheme in (
        ({}, "http"),
        (ADMIN_TLS, "https"),
        ({"extraConfig": '[admin.tls]\ncert = "a"\n'}, "https"),
        ({"config": admin + 'tls.cert = "a"\n'}, "https"),
        ({"config": admin + '# tls.cert = "a"\n[[listeners]]\ntls.cert = "a"\n'}, "http"),
    ):
        for container in render(values)["Pod/tidegate-test"]["spec"]["containers"]:
            if container["args"][-1] != f"{scheme}://tidegate-admin:9090":
                yield f"{values}: helm test runs {container['args']}"
