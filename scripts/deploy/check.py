"""Checks the files in deploy/; scripts/deploy/check-deploy.sh runs it.

It renders the Helm chart and the kustomize files, and validates the results with the schemas of the Kubernetes API. It
validates the compose files with the Compose specification, and the configurations inside with `tidegate check`.

  check.py TIDEGATE KUBECTL     paths of the two programs
"""

import json
import os
import pathlib
import re
import resource
import subprocess
import sys
import tempfile
import tomllib

import compose_spec
import helm_python
import kubernetes_validate
import releases
import yaml

ROOT = pathlib.Path(__file__).resolve().parents[2]
CHART = ROOT / "deploy/helm/tidegate"
# The oldest version that the chart supports, and the newest one with schemas in kubernetes_validate.
KUBERNETES = ["1.27", "1.37"]
# Custom resources have no schemas in kubernetes_validate.
CUSTOM = {"PodMonitor", "ServiceMonitor", "PrometheusRule", "Certificate"}
# The program that EMQX's image starts.
EMQX = "/opt/emqx/bin/emqx"

# The chart of the last release has all of these, too.
VALUES = {
    "defaults": {},
    "one plain listener, no TLS": {"tls": {"secretName": ""}, "replicas": 1, "brokers": {"proxyProtocol": "off", "probe": "mqtt"}},
    "DaemonSet on the nodes' network": {
        "kind": "DaemonSet",
        "hostNetwork": True,
        "nodeSelector": {"edge": "true"},
        "tolerations": [{"operator": "Exists"}],
    },
    "Deployment on the nodes' network": {"hostNetwork": True},
    "brokers by SRV": {"brokers": {"discover": "dns+srv://_mqtt._tcp.emqx.example"}},
    "other ports, EMQX's chart": {
        "brokers": {
            "port": 2883,
            "httpPort": 28083,
            "maxConnections": 9000,
            "selector": {"app.kubernetes.io/name": "emqx", "app.kubernetes.io/instance": "mq"},
        }
    },
    "autoscaled, monitored": {"autoscaling": {"enabled": True}, "podMonitor": {"enabled": True, "labels": {"release": "p"}}},
    "all that a pod may have": {
        "image": {"repository": "registry.example:5000/tidegate", "tag": "1", "pullSecrets": [{"name": "pull"}]},
        "podAnnotations": {"a": "b"},
        "podLabels": {"c": "d"},
        "priorityClassName": "high",
        "affinity": {
            "nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {
                    "nodeSelectorTerms": [{"matchExpressions": [{"key": "edge", "operator": "Exists"}]}]
                }
            }
        },
    },
    "another service": {"service": {"type": "NodePort", "annotations": {"x": "y"}, "mqttPort": 11883}, "networkPolicy": {"enabled": False}},
    "inside alone": {"service": {"type": "ClusterIP"}, "disruptionBudget": {"enabled": False}},
    "source ranges": {"service": {"loadBalancerSourceRanges": ["192.0.2.0/24"]}, "fullnameOverride": "edge"},
    "more configuration": {"extraConfig": '[log]\naccess = "errors"\n[pools.emqx.outlier]\nfailures = 9\n'},
    "more keys of the pool": {"extraConfig": 'affinity = "client-id"\n', "maxConnections": 999, "drainRate": 9},
    "one more listener": {
        "service": {"extraPorts": [{"name": "dashboard", "port": 80, "containerPort": 18083}]},
        "extraConfig": '[[listeners]]\nbind = "0.0.0.0:18083"\nprotocol = "tcp"\npool = "ui"\n'
        '[pools.ui]\ndiscover = "dns+a://emqx:18083"\n',
    },
    "configuration of one's own": {
        "config": '[admin]\nbind = "0.0.0.0:9090"\n'
        'token_file = "/etc/tidegate/secrets/admin.token"\n'
        '[[listeners]]\nbind = "0.0.0.0:1883"\n'
        '[pools.p]\nendpoints = ["192.0.2.1:1883"]\n'
    },
    "brokers by name": {"brokers": {"name": "mosquitto"}},
    "splits and evacuations": {"brokers": {"routingTopic": "tidegate/probe", "emptyCutOffAfter": "1m", "emptyEvacuatingAfter": "5s"}},
    "EMQX's operator, with an API key": {"brokers": {"apiKeySecret": "emqx-key", "httpPort": 28083}},
    "held wills": {"brokers": {"apiKeySecret": "emqx-key"}, "settings": {"goodbye": {"hold": "30s"}}},
    "a read-only token": {"readToken": True, "podMonitor": {"enabled": True}},
    "client certificates": releases.MUTUAL_TLS,
    "TLS for the admin API": releases.ADMIN_TLS | {"readToken": True},
    "IPv6": {"ipv6": True},
    "IPv6 on the nodes' network": {"ipv6": True, "hostNetwork": True},
    "any key": {
        "maxConnections": 1e6,
        "settings": {
            "log": {"format": "json"},
            "listeners": {"ui": {"bind": "0.0.0.0:18083", "protocol": "tcp", "pool": "ui"}},
            "pools": {"emqx": {"empty_vanished_after": "10s"}, "ui": {"endpoints": ["192.0.2.1:18083"]}},
        },
    },
    "more of a pod": {
        "image": {"digest": "sha256:" + 64 * "a"},
        "env": [{"name": "TIDEGATE_TOKEN_FILE", "value": "/ca/token"}],
        "envFrom": [{"secretRef": {"name": "more"}}],
        "extraVolumes": [{"name": "ca", "secret": {"secretName": "ca"}}],
        "extraVolumeMounts": [{"name": "ca", "mountPath": "/ca"}],
        "strategy": {"rollingUpdate": {"maxSurge": 1}},
        "podSecurityContext": {"runAsUser": None},
        "securityContext": {"runAsGroup": 1000},
        "serviceAccountName": "mqtt",
    },
    "more of a service": {
        "service": {"labels": {"a": "b"}, "nodePorts": {"mqtt": 31883}, "loadBalancerClass": "example.com/lb", "ipFamilies": ["IPv4"]},
        "networkPolicy": {"adminFrom": [{"podSelector": {}}]},
    },
    "for other operators": {
        "certificate": {"enabled": True, "issuerRef": {"name": "ca"}, "dnsNames": ["mqtt.example"]},
        "serviceMonitor": {"enabled": True},
        "prometheusRule": {"enabled": True},
        "dashboard": {"enabled": True},
    },
}
# Invalid values, and a word that the error message has to contain.
REFUSED = [
    ({"replica": 3}, "replica"),
    ({"service": {"mqttPort": 0}, "tls": {"secretName": ""}}, "mqttPort"),
    ({"kind": "StatefulSet"}, "kind"),
    ({"brokers": {"proxyProtocol": "v3"}}, "proxyProtocol"),
    ({"brokers": {"port": 70000}}, "port"),
    ({"brokers": {"discover": "emqx:1883"}}, "discover"),
    ({"service": {"extraPorts": [{"name": "x", "port": 1}]}}, "containerPort"),
    ({"config": '[[listeners]]\nbind = "0.0.0.0:1883"\n'}, "[admin]"),
    ({"kind": "DaemonSet", "autoscaling": {"enabled": True}}, "autoscaling"),
    ({"config": "x", "extraConfig": "y"}, "extraConfig"),
    ({"config": "x", "settings": {"log": {}}}, "settings"),
    ({"settings": {"listeners": [{}]}}, "listeners"),
    ({"brokers": {"name": "a", "discover": "dns+a://b:1883"}}, "brokers.name"),
    ({"certificate": {"enabled": True}}, "issuerRef"),
    ({"podMonitor": {"enabled": True}, "serviceMonitor": {"enabled": True}}, "enable one"),
    ({"readToken": True} | VALUES["configuration of one's own"], "read.token"),
    ({"serviceMonitor": {"enabled": True}} | VALUES["configuration of one's own"], "read.token"),
    ({"readToken": True, "settings": {"admin": {"token_file": "/own/token"}}}, "read.token"),
    ({"podMonitor": {"enabled": True}} | releases.ADMIN_TLS, "scheme: https"),
    ({"serviceMonitor": {"enabled": True}} | releases.ADMIN_TLS, "scheme: https"),
]

misses = []


def miss(what):
    misses.append(what)
    print(f"  FAILED {what}", file=sys.stderr)


def validate(where, documents):
    for document in documents:
        name = f"{document.get('kind')}/{document['metadata']['name']}"
        if document["kind"] in CUSTOM:
            continue
        for version in KUBERNETES:
            try:
                kubernetes_validate.validate(document, version, strict=True)
            except (kubernetes_validate.ValidationError, kubernetes_validate.SchemaNotFoundError) as error:
                miss(f"{where}: {name} for Kubernetes {version}: {str(error)[:400]}")


def references(where, documents):
    """Checks that the targets of selectors, mounts and port names exist."""
    named = {(document["kind"], document["metadata"]["name"]): document for document in documents}
    workload = next(document for document in documents if document["kind"] in ("Deployment", "DaemonSet"))
    template = workload["spec"]["template"]
    labels, pod = template["metadata"]["labels"], template["spec"]
    ports = {port["name"] for port in pod["containers"][0]["ports"]}
    volumes = {volume["name"] for volume in pod["volumes"]}
    mounts = {mount["name"] for mount in pod["containers"][0]["volumeMounts"]}
    if volumes != mounts:
        miss(f"{where}: volumes {volumes} and mounts {mounts} differ")
    for volume in pod["volumes"]:
        if "configMap" in volume and ("ConfigMap", volume["configMap"]["name"]) not in named:
            miss(f"{where}: no ConfigMap {volume['configMap']['name']}")
    for (kind, name), document in named.items():
        spec = document.get("spec", {})
        selector = {
            "Service": spec.get("selector"),
            "PodDisruptionBudget": spec.get("selector", {}).get("matchLabels"),
            "NetworkPolicy": spec.get("podSelector", {}).get("matchLabels"),
            "PodMonitor": spec.get("selector", {}).get("matchLabels"),
        }.get(kind)
        if selector and not name.endswith("-brokers") and not selector.items() <= labels.items():
            miss(f"{where}: {kind}/{name} selects {selector}, pods have {labels}")
        if kind == "Service" and not name.endswith("-brokers"):
            unknown = {port["targetPort"] for port in spec["ports"]} - ports
            if unknown:
                miss(f"{where}: Service/{name} names ports {unknown}")
        if kind == "HorizontalPodAutoscaler" and (spec["scaleTargetRef"]["kind"], spec["scaleTargetRef"]["name"]) not in named:
            miss(f"{where}: the autoscaler has no target")


def broker_selector(where, documents, values):
    """Checks that the brokers' selector has only the configured labels. Helm merges maps, so the default could remain."""
    wanted = values.get("brokers", {}).get("selector") or {"apps.emqx.io/instance": "emqx"}
    for document in documents:
        is_ours = document["kind"] == "Service" and document["metadata"]["name"].endswith("-brokers")
        if is_ours and document["spec"]["selector"] != wanted:
            miss(f"{where}: brokers are selected by {document['spec']['selector']}")


def configuration(where, text, tidegate, is_ipv6=False):
    """Runs `tidegate check` on the configuration, with generated secrets instead of the mounted ones."""
    with tempfile.TemporaryDirectory() as folder:
        folder = pathlib.Path(folder)
        paths = {"/etc/tidegate/secrets": "s", "/etc/tidegate/emqx": "s", "/etc/tidegate/tls": "t", "/run/secrets": "s"}
        paths["/etc/tidegate/admin"] = "t"
        for path, there in paths.items():
            text = text.replace(path, str(folder / there))
        text = text.replace("/etc/tidegate/clients/devices.crt", str(ROOT / "tests/fixtures/tls/clients.crt"))
        text = text.replace("/etc/tidegate/clients/devices.crl", str(ROOT / "tests/fixtures/tls/clients.crl"))
        for there in ("s", "t"):
            (folder / there).mkdir()
            subprocess.run(
                [
                    "openssl",
                    "req",
                    "-x509",
                    "-newkey",
                    "ec",
                    "-pkeyopt",
                    "ec_paramgen_curve:P-256",
                    "-nodes",
                    "-subj",
                    "/CN=t",
                    "-keyout",
                    folder / there / "tls.key",
                    "-out",
                    folder / there / "tls.crt",
                ],
                check=True,
                capture_output=True,
            )
        (folder / "s/server.key").write_bytes((folder / "s/tls.key").read_bytes())
        (folder / "s/server.crt").write_bytes((folder / "s/tls.crt").read_bytes())
        (folder / "s/admin.token").write_text("0123456789abcdef0123456789abcdef\n")
        (folder / "s/read.token").write_text("fedcba9876543210fedcba9876543210\n")
        (folder / "s/emqx.token").write_text("key:secret\n")
        (folder / "s/gossip.keys").write_text("A" * 43 + "=\n")
        for secret in folder.glob("?/*"):
            secret.chmod(0o600)
        file = folder / "tidegate.toml"
        file.write_text(text)
        environment = {"POD_IP": "2001:db8::7" if is_ipv6 else "192.0.2.7", "TIDEGATE_BROKERS": "dns+a://emqx:1883"}
        done = subprocess.run([tidegate, "check", "-c", file], capture_output=True, text=True, env=environment, check=False)
        if done.returncode:
            miss(f"{where}: {done.stderr or done.stdout}")


def comparable(documents):
    """Returns the objects by kind and name, without the labels and name hashes that Helm and kustomize add."""

    def strip(value):
        if isinstance(value, dict):
            return {key: strip(inner) for key, inner in value.items() if key not in ("labels", "annotations", "app.kubernetes.io/instance")}
        return [strip(inner) for inner in value] if isinstance(value, list) else value

    stripped = {}
    for document in documents:
        document = strip(document)
        if document["kind"] == "ConfigMap":
            document["metadata"]["name"] = "tidegate"
            document["data"] = {key: tomllib.loads(text) for key, text in document["data"].items()}
        if document["kind"] == "Deployment":
            document["spec"]["template"].pop("metadata")
            for volume in document["spec"]["template"]["spec"]["volumes"]:
                if "configMap" in volume:
                    volume["configMap"]["name"] = "tidegate"
        stripped[document["kind"], document["metadata"]["name"]] = document
    return stripped


def difference(left, right, path=""):
    if isinstance(left, dict) and isinstance(right, dict):
        return [found for key in left.keys() | right.keys() for found in difference(left.get(key), right.get(key), f"{path}.{key}")]
    return [] if left == right else [f"{path}: {left!r} and {right!r}"]


def render(values):
    """Renders as an upgrade, which has the most objects."""
    return list(releases.render(values, is_upgrade=True).values())


def check_helm(tidegate):
    for name, values in VALUES.items():
        where = f"helm, {name}"
        report = helm_python.lint(str(CHART), releases.with_service_type(values), strict=True, namespace="mqtt")
        # Severity 1 is a recommendation, such as an icon.
        for message in report["messages"]:
            if message["severity"] > 1:
                miss(f"{where}: lint: {message['error']}")
        documents = render(values)
        validate(where, documents)
        references(where, documents)
        broker_selector(where, documents, values)
        (text,) = (document["data"]["tidegate.toml"] for document in documents if "tidegate.toml" in document.get("data", {}))
        configuration(where, text, tidegate, values.get("ipv6"))
    for values, word in REFUSED:
        try:
            render(values)
            miss(f"helm: {values} is taken")
        except helm_python.HelmError as error:
            if word not in str(error):
                miss(f"helm: {values} is refused without naming {word}: {error}")
    if released := releases.released_chart():
        for fault in releases.released_values(released, VALUES):
            miss(f"helm, the values of the last release: {fault}")
    checks = (
        releases.service_type,
        releases.secrets,
        releases.bad_configuration,
        releases.autoscaling,
        releases.settings,
        releases.mutual_tls,
        releases.evacuations,
        releases.holds,
        releases.check_of_named_brokers,
        releases.fallback_path,
        releases.monitoring,
        releases.tokens,
        releases.admin_tls,
    )
    for check in checks:
        for fault in check():
            miss(f"helm, {check.__name__}: {fault}")
    print(f"helm {helm_python.helm_sdk_version()}: {len(VALUES)} sets of values rendered, {len(REFUSED)} refused")


def kustomize(kubectl, folder, overlay):
    """Returns the objects of an overlay on the folder, which has these further lines."""
    with tempfile.TemporaryDirectory() as own:
        pathlib.Path(own, "kustomization.yaml").write_text(f"resources: [{os.path.relpath(ROOT / folder, own)}]\n{overlay}")
        return list(yaml.safe_load_all(subprocess.check_output([kubectl, "kustomize", own], text=True)))


def check_kustomize(tidegate, kubectl, folder, values):
    """`values` are those with which the chart renders the same objects."""
    (service,) = (
        found for found in kustomize(kubectl, folder, "") if (found["kind"], found["metadata"]["name"]) == ("Service", "tidegate")
    )
    if service["spec"].get("type", "ClusterIP") in ("ClusterIP", "NodePort", "LoadBalancer"):
        miss(f"{folder} chooses the type of the Service")
    advice = (ROOT / "deploy/kubernetes/kustomization.yaml").read_text()
    documents = kustomize(kubectl, folder, re.search(r"patches:\n.*\n", advice)[0].replace("#", ""))
    validate(folder, documents)
    references(folder, documents)
    configuration(folder, next(d for d in documents if d["kind"] == "ConfigMap")["data"]["tidegate.toml"], tidegate, values.get("ipv6"))
    rendered = [document for document in render(values) if "helm.sh/hook" not in document["metadata"].get("annotations", {})]
    for found in difference(comparable(documents), comparable(rendered)):
        miss(f"{folder} and the chart differ: {found}")
    print(f"kustomize: {folder}: {len(documents)} objects, the same as the chart's; schemas of Kubernetes {' and '.join(KUBERNETES)}")


def check_open_files(file: str) -> None:
    """Runs the command of each EMQX node with the limit of Docker 29. In place of EMQX, a script prints the limit that it has got."""
    services = yaml.safe_load((ROOT / file).read_text())["services"]
    nodes = {name: service for name, service in services.items() if "emqx/emqx" in service.get("image", "")}
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    with tempfile.TemporaryDirectory() as folder:
        stand_in = pathlib.Path(folder, "emqx")
        stand_in.write_text("#!/bin/sh\nulimit -n\n")
        stand_in.chmod(0o755)
        for secret in ("cookie", "password"):
            pathlib.Path(folder, secret).touch()
        for name, node in nodes.items():
            command = [word.replace("$$", "$").replace(EMQX, str(stand_in)) for word in node.get("command", [EMQX])]
            command = [word.replace("/run/emqx-secrets", folder) for word in command]
            limit = subprocess.check_output(["sh", "-c", 'ulimit -Sn 1024; exec "$@"', "sh", *command], text=True).strip()
            if limit != str(hard):
                miss(f"{file}: {name} may open only {limit} of {hard} files")


def check_exposure(file: str) -> None:
    """No service has a port for other hosts, or a password that the file knows."""
    for name, service in yaml.safe_load((ROOT / file).read_text())["services"].items():
        for port in service.get("ports", []):
            if not re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", port).startswith("127.0.0.1:"):
                miss(f"{file}: other hosts reach {port} of {name}")
        for key, value in service.get("environment", {}).items():
            if re.search("PASSWORD|COOKIE", key) and not re.fullmatch(r"\$\{\w+:(\?.*|-)\}", value):
                miss(f"{file}: {key} of {name} is the same for everybody")


def check_compose(tidegate):
    for file in ("compose.yaml", "compose.emqx.yaml", "deploy/compose.yaml", "deploy/compose.test.yaml"):
        # This parser does not know YAML's merge keys.
        text = json.dumps(yaml.safe_load((ROOT / file).read_text()))
        # Replace variables by their defaults, as compose does.
        text = re.sub(r"\$\{\w+:-([^}]*)\}", r"\1", text)
        # Both versions of compose accept a range of host ports for one container port, but this parser does not.
        text = re.sub(r'"((?:[\d.]+:)?\d+)-\d+:(\d+)"', r'"\1:\2"', text)
        try:
            services = compose_spec.PyCompose.from_yaml(text).service_names()
            print(f"compose specification: {file}: {', '.join(services)}")
        except ValueError as error:
            miss(f"{file}: {error}")
        check_open_files(file)
        check_exposure(file)
    for name, service in yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())["services"].items():
        if "max-size" not in service.get("logging", {}).get("options", {}):
            miss(f"deploy/compose.yaml: the log of {name} grows without a limit")
    for file in (
        "deploy/compose/tidegate.toml",
        "deploy/compose/entry.toml",
        "deploy/test-cluster/tidegate.toml",
        "deploy/image/tidegate.toml",
    ):
        # This host may have no route that gives it an address.
        configuration(file, (ROOT / file).read_text().replace("0.0.0.0/0", "127.0.0.1"), tidegate)


def main(tidegate, kubectl):
    check_compose(tidegate)
    check_helm(tidegate)
    check_kustomize(tidegate, kubectl, "deploy/kubernetes", {})
    check_kustomize(tidegate, kubectl, "deploy/kubernetes-ipv6", {"ipv6": True})
    return 1 if misses else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
