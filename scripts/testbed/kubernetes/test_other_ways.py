"""Other tiers than the chart's default one."""

import base64
import json
import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from ..certificates import self_signed
from ..instance import ADMIN_PORT, http_get
from ..process import run, until
from . import brokers, cluster
from .installation import CHART, CLIENTS, HOLDS, RESOURCES, signal_container, values
from .namespace import TIMEOUT_S, eventually


async def create_secrets(site):
    await self_signed(cluster.folder(), "server", "basicConstraints=CA:FALSE")
    await site.namespace.kubectl("create", "secret", "tls", "tidegate-tls", "--cert", "server.pem", "--key", "server.key")
    texts = [f"--from-literal={name}={base64.b64encode(os.urandom(32)).decode()}" for name in ("gossip.keys", "admin.token")]
    await site.namespace.kubectl("create", "secret", "generic", "tidegate", *texts)


async def add_read_token(site):
    """Runs the command of the manual."""
    (command,) = re.findall(r".*kubectl patch secret .*", (brokers.ROOT / "docs/kubernetes.md").read_text())
    await run("sh", "-c", command.replace("kubectl", f"kubectl --namespace {site.namespace.name}"))


async def assert_only_the_admin_token_writes(site):
    pod = (await site.pods())[0]
    token = (await site.namespace.secret())["read.token"]
    assert (await http_get(pod["status"]["podIP"], ADMIN_PORT, "/metrics", token))[0] == 200
    ban = ["/tidegate", "ban", "192.0.2.1", "--token-file", "/etc/tidegate/secrets/read.token"]
    refused = await site.namespace.attempt("kubectl", "exec", pod["metadata"]["name"], "--", *ban)
    assert refused.returncode != 0 and "may write" in refused.stderr, refused
    await site.command("ban", "192.0.2.2")
    assert [each["cidr"] for each in (await site.query("bans"))["bans"]] == ["192.0.2.2"]


async def assert_survives_a_kill(site):
    """Only the clients of the killed instance reconnect and have their wills published, and the instance rejoins the tier."""
    counts = {name: (await site.query("status", pod=name))["connections"] for name in await site.pod_names()}
    victim = max(counts, key=counts.get)
    await signal_container(await site.namespace.get(f"pods/{victim}"), signal.SIGKILL)

    async def has_restarted():
        return (await site.namespace.get(f"pods/{victim}"))["status"]["containerStatuses"][0]["restartCount"] == 1

    await eventually("the container has restarted", has_restarted)
    await site.settled()
    harm = await site.harm(f"killed with {counts[victim]} clients")
    assert (harm["absent"], harm["closed"], harm["wills"]) == (0, counts[victim], counts[victim])


async def test_with_holds_planned_changes_publish_no_will(fresh):
    """The brokers share no sessions, so only a hold keeps a closed client's will back."""
    fresh.has_holds = True
    await fresh.helm("install", values(settings=HOLDS))
    await fresh.settled()
    await fresh.brokers.give_tokens(await fresh.token())
    await fresh.knows_brokers()
    await fresh.connect()
    async with fresh.without_errors():
        await fresh.restart()
        assert await fresh.assert_unharmed("restarted") >= CLIENTS
        await fresh.upgrade(values(settings=HOLDS, replicas=2))
        assert await fresh.assert_unharmed("scaled to 2") > 0

        before = set(fresh.brokers.running())
        await fresh.namespace.kubectl("rollout", "restart", f"statefulset/{brokers.NAME}")
        assert await until(lambda: len(set(fresh.brokers.running()) - before) == 3, 2 * TIMEOUT_S)
        assert await fresh.assert_unharmed("brokers restarted") >= CLIENTS
        await fresh.level()
        await fresh.assert_unharmed("levelled")
    assert not await fresh.brokers.failed_hooks()
    await fresh.namespace.kubectl("delete", "pod", min(await fresh.pod_names()))
    await fresh.settled()
    assert await fresh.assert_unharmed("deleted") > 0


async def test_upgrade_from_the_last_release(fresh):
    fresh.has_holds = True
    await create_secrets(fresh)
    chosen = {
        "image": cluster.image("released"),
        "resources": RESOURCES,
        "brokers": {"selector": brokers.LABELS, "proxyProtocol": "off", "probe": "mqtt"},
        "settings": {"goodbye": {"hold": "30s"}},
    }
    await fresh.helm("install", chosen, Path(os.environ["RELEASED_SOURCE"], "deploy/helm/tidegate"))
    await fresh.settled()
    await fresh.connect()
    secrets = await fresh.namespace.get("secrets/tidegate")
    image = f"image.repository={cluster.image('current')['repository']}"
    await fresh.namespace.run("helm", "upgrade", "tidegate", str(CHART), "--reuse-values", "--set", image)
    await fresh.settled()
    assert await fresh.assert_unharmed("upgraded") >= CLIENTS
    assert fresh.is_level(5)
    assert await fresh.namespace.get("secrets/tidegate") == secrets
    await fresh.command("pools")


async def test_a_read_token_is_added_to_an_existing_secret_and_rolled_back(fresh):
    await create_secrets(fresh)
    await fresh.helm("install", values())
    await fresh.settled()
    await fresh.knows_brokers()
    await fresh.connect()
    pods = await fresh.pod_names()
    refused = await fresh.namespace.attempt("helm", "upgrade", "tidegate", str(CHART), "--reuse-values", "--set", "readToken=true")
    assert refused.returncode != 0 and "read.token" in refused.stdout + refused.stderr, refused
    assert await fresh.pod_names() == pods

    await add_read_token(fresh)
    await fresh.upgrade(values(readToken=True))
    assert await fresh.assert_unharmed("with a read token") >= CLIENTS
    await assert_only_the_admin_token_writes(fresh)
    await fresh.namespace.run("helm", "rollback", "tidegate", "1")
    await fresh.settled()
    assert await fresh.assert_unharmed("rolled back") >= CLIENTS
    await fresh.command("unban", "192.0.2.2")
    await assert_survives_a_kill(fresh)


@pytest.mark.skipif(not cluster.IS_IPV6, reason="needs --ipv6")
async def test_the_chart_on_ipv6(fresh):
    await fresh.helm("install", values())
    await fresh.settled()
    await fresh.knows_brokers()
    assert "Succeeded" in await fresh.namespace.run("helm", "test", "tidegate")
    await fresh.connect()
    await fresh.restart()
    assert await fresh.assert_unharmed("restarted") >= CLIENTS
    await assert_survives_a_kill(fresh)


async def test_a_daemonset_on_the_network_of_the_node(fresh):
    await fresh.namespace.kubectl("label", "namespace", fresh.namespace.name, "pod-security.kubernetes.io/enforce-")
    chosen = values(kind="DaemonSet", hostNetwork=True)
    await fresh.helm("install", chosen)
    before = await eventually("the pod is ready", fresh.pod_names)
    await fresh.helm("upgrade", chosen | {"settings": {"log": {"access": "errors"}}})

    async def is_replaced():
        return await fresh.pod_names() - before

    await eventually("a new pod is ready", is_replaced)
    await fresh.knows_brokers()
    await fresh.connect(cluster.NODE)


async def test_kustomize(fresh, tmp_path):
    await create_secrets(fresh)
    deploy = shutil.copytree(brokers.ROOT / "deploy", tmp_path / "deploy")
    base = "kubernetes-ipv6" if cluster.IS_IPV6 else "kubernetes"
    # The manual tells users to edit these files for other brokers than EMQX.
    for name, old, new in (
        ("kubernetes/brokers.yaml", "    apps.emqx.io/instance: emqx", f"    app.kubernetes.io/name: {brokers.NAME}"),
        (f"{base}/tidegate.toml", 'proxy_protocol = "v2"', ""),
        (f"{base}/tidegate.toml", 'probe = "http", fallback_path = "/api/v5/status"', 'probe = "mqtt"'),
        ("kubernetes/services.yaml", "CHOOSE-A-TYPE", "LoadBalancer"),
        ("kubernetes/deployment.yaml", "cpu: 500m", "cpu: 100m"),
    ):
        (deploy / name).write_text((deploy / name).read_text().replace(old, new))
    image = cluster.image("current")
    overlay = {"resources": [f"deploy/{base}"], "images": [{"name": "tidegate", "newName": image["repository"], "newTag": image["tag"]}]}
    (tmp_path / "kustomization.yaml").write_text(json.dumps(overlay))
    await fresh.namespace.kubectl("apply", "--kustomize", str(tmp_path))
    await fresh.settled()
    await fresh.knows_brokers()
    await fresh.connect()
    assert fresh.is_level(2)
    await assert_survives_a_kill(fresh)

    # The edit that the file describes. It replaces all pods, each with a graceful shutdown.
    await add_read_token(fresh)
    config = deploy / base / "tidegate.toml"
    config.write_text(re.sub(r"\ntoken_file.*\n#.*\n#(token_file.*)\n#", r"\n\1\n", config.read_text()))
    await fresh.namespace.kubectl("apply", "--kustomize", str(tmp_path))
    await fresh.settled()
    assert await fresh.assert_unharmed("with a read token") >= CLIENTS
    await assert_only_the_admin_token_writes(fresh)
