"""The life of one release under 300 clients with wills, from `helm install` to `helm uninstall`."""

import asyncio
import datetime
import json
import os
import signal
import ssl
import time

import pytest

from ..certificates import self_signed
from ..instance import ADMIN_PORT, http_get
from ..process import Process, call, run, until
from ..stream import Target, Transport
from . import brokers, cluster
from .installation import CHART, CLIENTS, Installation, signal_container, values
from .namespace import TIMEOUT_S, eventually

CHANGES = {
    "maxConnections": 1000000,
    "env": [{"name": "LEVEL", "value": "info"}],
    "settings": {"log": {"level": "${LEVEL}"}, "pools": {"emqx": {"empty_vanished_after": "10s"}}},
}
TYPO = {"extraConfig": '[log]\nlevle = "debug"'}


@pytest.fixture(scope="module")
async def site(node):
    site = Installation("chart")
    async with site.running():
        site.notes = await site.helm("install", values())
        await eventually("the pods are one tier", lambda: site.is_one_tier(3), interval_s=0.2)
        site.formed_at = time.time()
        await site.settled()
        await site.brokers.give_tokens(await site.token())
        await site.knows_brokers()
        await site.connect()
        yield site


async def test_the_tier_forms_within_five_seconds(site):
    starts = [pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"] for pod in await site.pods()]
    took_s = site.formed_at - datetime.datetime.fromisoformat(max(starts)).timestamp()
    print(f"\n  one tier at most {took_s:.1f} s after the start of its last instance", end=" ")
    assert took_s <= 5
    assert site.is_level(2)


async def test_commands_need_no_options_and_the_notes_lead_to_the_page(site):
    assert "/etc/tidegate/config/tidegate.toml: ok: 2 listeners" in await site.command("check")
    assert (await site.query("pools"))["pools"][0]["cluster_connections"] == CLIENTS
    assert "Succeeded" in await site.namespace.run("helm", "test", "tidegate")
    *_, show_token, forward = site.notes.strip().splitlines()
    token = await run("sh", "-c", show_token)
    forwarding = Process(cluster.folder() / "forward.log", *forward.split())
    try:
        assert await until(lambda: "Forwarding" in forwarding.output(), TIMEOUT_S)
        assert b"<title>" in (await http_get("127.0.0.1", ADMIN_PORT, "/"))[1]
        assert await status("127.0.0.1", token) == 200
    finally:
        forwarding.kill()


async def status(address, token):
    options = ["--silent", "--output", "/dev/null", "--write-out", "%{http_code}", "--header", f"Authorization: Bearer {token.strip()}"]
    return int((await call("curl", *options, f"http://{address}:{ADMIN_PORT}/api/v1/pools")).stdout)


async def test_rollouts(site, pytestconfig):
    async with site.without_errors():
        for number in range(pytestconfig.getoption("rollouts")):
            await site.restart()
            assert await site.assert_unharmed(f"rollout {number + 1}") >= CLIENTS
            assert site.is_level(2)
            replicas = (5, 2, 4, 1)[number % 4]
            await site.upgrade(values(replicas=replicas))
            await site.assert_unharmed(f"scaled to {replicas}")
        await site.upgrade(values())
        await site.assert_unharmed("scaled to 3")


async def test_brokers_restart_pod_by_pod(site):
    before = set(site.brokers.running())
    async with site.without_errors():
        await site.namespace.kubectl("rollout", "restart", f"statefulset/{brokers.NAME}")
        assert await until(lambda: len(set(site.brokers.running()) - before) == 3, 2 * TIMEOUT_S)
        assert await site.assert_unharmed("restarted") >= CLIENTS
        await site.level()
        await site.assert_unharmed("levelled")
    assert not await site.brokers.failed_hooks()


async def test_a_deleted_pod_and_levelling_of_the_instances(site):
    await site.namespace.kubectl("delete", "pod", min(await site.pod_names()))
    await site.settled()
    assert await site.assert_unharmed("deleted") > 0
    await site.command("level", "--instances")

    async def are_level():
        counts = [(await site.query("status", pod=pod))["connections"] for pod in await site.pod_names()]
        return all(abs(count - CLIENTS / 3) <= CLIENTS / 30 for count in counts) and not (await site.query("status"))["closing"]

    await eventually("the instances are within 10 % of the mean", are_level, interval_s=3)
    await site.assert_unharmed("levelled")


async def test_a_pod_that_was_deleted_by_force_is_no_lasting_error(site):
    victim, token = min(await site.pod_names()), await site.token()
    pod = await site.namespace.get(f"pods/{victim}")
    # The kubelet gives it two seconds. Frozen, it cannot use them to announce that it leaves, like a pod on a node that has failed.
    await signal_container(pod, signal.SIGSTOP)
    await site.namespace.kubectl("delete", "pod", victim, "--force", "--grace-period", "0")
    began = time.monotonic()
    await site.settled()
    # Its clients were cut, and their wills are true.
    assert (await site.harm("deleted by force"))["absent"] == 0

    # A loss is no problem in its first seconds either, so only the members show whether the pod has left DNS.
    async def is_replaced():
        answers = [await site.query("members", pod=pod) for pod in await site.pod_names()]
        rows = [member for answer in answers for member in answer["members"] if member["id"] == victim]
        return bool(rows) and all(row["removed"] and not row["unreplaced"] for row in rows)

    async def has_no_loss():
        answers = [await site.problems(pod, token) for pod in await site.pods()]
        return all(problems is not None and all(found["cause"] != "instance_lost" for found in problems) for problems in answers)

    await eventually("each instance takes the new pod for the replacement", is_replaced, interval_s=1)
    await eventually("no instance reports the loss", has_no_loss, interval_s=1)
    print(f"\n  no problem {time.monotonic() - began:.0f} s after the deletion", end=" ")
    async with site.without_errors():
        await site.command("reload", "--all")
        address = (await site.query("pools"))["pools"][0]["endpoints"][0]["address"]
        await site.command("empty", address)
        await site.command("undrain", address)
        await site.level()
    assert await site.assert_unharmed("emptied a broker, and levelled") > 0


async def test_a_new_token_and_a_new_certificate_need_no_restart(site):
    old, new = (await site.namespace.secret())["admin.token"], os.urandom(32).hex()
    await self_signed(cluster.folder(), "renewed", "basicConstraints=CA:FALSE", "subjectAltName=DNS:renewed")
    certificate, key = ((cluster.folder() / f"renewed.{ending}").read_text() for ending in ("pem", "key"))
    await site.namespace.change_secret({"admin.token": new + "\n"})
    await site.namespace.change_secret({"tls.crt": certificate, "tls.key": key}, "tidegate-tls")
    for pod in await site.pods():
        address = pod["status"]["podIP"]

        async def has_both():
            try:
                (await Target(address, Transport.TLS, ssl.create_default_context(cadata=certificate), "renewed").open()).close()
            except ssl.SSLCertVerificationError:
                return False
            return await status(address, new) == 200

        await eventually(f"{address} has the new token and certificate", has_both)
        assert await status(address, old) == 401
        await site.command("pools", pod=pod["metadata"]["name"])
    await site.brokers.give_tokens(new)
    assert await site.assert_unharmed("rotated") == 0


async def test_a_new_gossip_key_in_three_steps(site):
    old, new = (await site.namespace.secret())["gossip.keys"], await site.command("keygen")
    for keys in (old + new, new + old, new):
        await site.namespace.change_secret({"gossip.keys": keys})
        for pod in await site.pod_names():

            async def has_read_it():
                return "cluster.keys_file" in await site.command("reload", pod=pod)

            await eventually(f"{pod} has the keys", has_read_it, interval_s=1)
        assert await site.is_one_tier(3)
    assert await site.assert_unharmed("rotated") == 0


async def test_a_bad_configuration_never_reaches_a_running_pod(site):
    good, pods = await site.revision(), await site.pod_names()
    refused = await site.namespace.attempt("helm", "upgrade", "tidegate", str(CHART), "--values", "-", stdin=values(**TYPO))
    assert refused.returncode != 0 and "levle" in refused.stdout + refused.stderr, refused
    assert {pod["metadata"]["name"] for pod in await site.pods()} == pods

    # Without the check, as with `helm template`. The second upgrade must not drop the ConfigMap of the pods that serve.
    for _ in range(2):
        await site.helm("upgrade", values(**TYPO, checkBeforeUpgrade=False))

    async def shows_the_cause():
        return "levle" in json.dumps([pod["status"] for pod in await site.pods()])

    await eventually("a new pod has the error as its termination message", shows_the_cause)
    assert await site.assert_unharmed("bad upgrades") == 0
    victim = await site.namespace.get(f"pods/{min(pods)}")
    await signal_container(victim, signal.SIGTERM)

    async def serves_again():
        (container,) = (await site.namespace.get(f"pods/{min(pods)}"))["status"]["containerStatuses"]
        return container["restartCount"] == 1 and container["ready"]

    await eventually("the container is ready again", serves_again)
    await site.namespace.kubectl("delete", "pod", max(pods))

    async def is_replaced():
        return len(await site.pod_names()) == 3

    await eventually("the deleted pod is replaced", is_replaced)
    await site.namespace.run("helm", "rollback", "tidegate", str(good))
    await site.settled()
    await site.assert_unharmed("old pods restarted, rolled back")


async def test_an_upgrade_and_its_rollback_keep_the_secrets(site):
    before, secrets = await site.revision(), (await site.namespace.secret(), await site.namespace.secret("tidegate-tls"))
    await site.upgrade(values(**CHANGES))
    assert await site.assert_unharmed("upgraded") >= CLIENTS
    assert (await configuration(site))["limits"]["max_connections"] == 1000000
    await play_a_broker_without_the_hook(site)
    await site.namespace.run("helm", "rollback", "tidegate", str(before))
    await site.settled()
    assert await site.assert_unharmed("rolled back") >= CLIENTS
    assert (await configuration(site))["limits"]["max_connections"] == 50000
    rendered = await site.namespace.run("helm", "template", "tidegate", str(CHART), "--values", "-", stdin=values())
    assert "kind: Secret" not in rendered
    assert (await site.namespace.secret(), await site.namespace.secret("tidegate-tls")) == secrets


async def configuration(site):
    header = f"Authorization: Bearer {(await site.namespace.secret())['admin.token'].strip()}"
    address = (await site.namespace.get("services/tidegate-admin"))["spec"]["clusterIP"]
    return json.loads(await run("curl", "--silent", "--fail", "--header", header, f"http://{address}:{ADMIN_PORT}/api/v1/config"))


async def play_a_broker_without_the_hook(site):
    """One more broker comes and goes. It only waits before it ends, so `empty_vanished_after` has to move its clients."""
    spec = brokers.pod_spec() | {"terminationGracePeriodSeconds": 70}
    spec["containers"][0]["lifecycle"] = {"preStop": {"sleep": {"seconds": 60}}}
    await site.namespace.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "fourth", "labels": brokers.LABELS}, "spec": spec})
    assert await until(lambda: len(site.brokers.running()) == 4, TIMEOUT_S)
    await site.level()
    await site.assert_unharmed("a fourth broker")
    began = time.monotonic()
    await site.namespace.kubectl("delete", "pod", "fourth", "--wait=false")
    assert await until(lambda: len(site.counts()) == 3 or sum(site.counts()[:3]) == CLIENTS, TIMEOUT_S)
    await site.assert_unharmed(f"it was empty {time.monotonic() - began:.0f} s after its deletion")
    await site.namespace.kubectl("delete", "pod", "fourth", "--now", "--ignore-not-found", "--wait=false")


async def test_scaling_and_autoscaling_keep_the_pods(site):
    pods = await site.pod_names()
    await site.upgrade(values(replicas=4))
    assert await site.pod_names() > pods
    pods = await site.pod_names()
    # The second upgrade is the one that finds an autoscaler.
    for _ in range(2):
        await site.upgrade(values(replicas=4, autoscaling={"enabled": True}))
        assert await site.pod_names() == pods
    assert await site.assert_unharmed("four instances, then an autoscaler") == 0
    await site.upgrade(values(replicas=2))
    assert await site.assert_unharmed("two instances") > 0


async def test_rollbacks_after_an_autoscaler_was_added(site):
    def autoscaled(pods):
        return values(autoscaling={"enabled": True, "minReplicas": pods})

    async def fails_and_rolls_back(chosen):
        pods = await site.pod_names()
        options = ["--values", "-", "--set", "brokers.port=1884", "--rollback-on-failure", "--timeout", "40s"]
        result = await site.namespace.attempt("helm", "upgrade", "tidegate", str(CHART), *options, stdin=chosen)
        assert "has been rolled back" in result.stderr, result
        await site.settled()
        assert await site.pod_names() == pods

    notes = await site.helm("upgrade", autoscaled(3))
    await site.settled()
    await fails_and_rolls_back(autoscaled(3))

    pods = await site.pod_names()
    async with site.without_errors():
        (share_replicas,) = (line for line in notes.splitlines() if "--field-manager" in line)
        await run("sh", "-c", share_replicas)
        assert "--field-manager" not in await site.helm("upgrade", autoscaled(3))
        before = await site.revision()
        # There is no metrics server, so only its range makes the autoscaler act.
        await site.helm("upgrade", autoscaled(4))

        async def has_scaled():
            return len(await site.pod_names()) == 4

        await eventually("the autoscaler has added a pod", has_scaled)
        assert "SuccessfulRescale" in await site.namespace.kubectl("events", "--for", "horizontalpodautoscaler/tidegate")
        await site.namespace.run("helm", "rollback", "tidegate", str(before))
        await site.settled()
        assert await site.pod_names() > pods
    await fails_and_rolls_back(autoscaled(3))
    assert await site.assert_unharmed("scaled by the autoscaler, and rolled back") == 0

    await site.namespace.run("helm", "upgrade", "tidegate", str(CHART), "--values", "-", "--force-conflicts", stdin=values(replicas=2))
    await site.settled()
    await site.assert_unharmed("without the autoscaler")


async def test_a_changed_configmap_is_reloaded_and_blocks_no_upgrade(site):
    chosen = json.loads(await site.namespace.run("helm", "get", "values", "tidegate", "--output", "json"))
    found = await site.namespace.kubectl("get", "configmap", "--selector", "app.kubernetes.io/component=config", "--output", "json")
    (config,) = json.loads(found)["items"]
    config["data"]["tidegate.toml"] += '\n[log]\naccess = "errors"\n'
    await site.namespace.run("kubectl", "apply", "--server-side", "--field-manager=helm", "--filename", "-", stdin=config)

    async def has_read_it():
        return "log.access" in await site.command("reload")

    await eventually("the pod has the file", has_read_it, interval_s=1)
    await site.upgrade(chosen)
    assert await site.assert_unharmed("reloaded") == 0


async def test_uninstall_leaves_only_the_secrets(site):
    site.disconnect()
    await asyncio.sleep(1)
    secrets = await site.namespace.secret()
    await site.namespace.run("helm", "uninstall", "tidegate")
    kinds = "all,configmaps,secrets,networkpolicies,poddisruptionbudgets"

    async def is_clean():
        names = (await site.namespace.kubectl("get", kinds, "--output", "name")).split()
        names.remove(f"secret/{brokers.HOOK_SECRET}")
        return {name for name in names if "tidegate" in name} == {"secret/tidegate", "secret/tidegate-tls"}

    await eventually("nothing else is left", is_clean, interval_s=2)
    await site.helm("install", values())
    assert await site.namespace.secret() == secrets
