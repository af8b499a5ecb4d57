"""The chart under EMQX's operator, which makes a pod unready, lets it answer 503, and closes its clients a minute later.

The pods are mosquittos. Their API and the listener for the tier run in this process, on sockets in the network of each pod.
"""

import asyncio
import concurrent.futures
import ctypes
import json
import socket
import time

from ..emqx_node import API_PORT, EmqxNode
from ..instance import ADMIN_PORT, Json, http_get
from ..process import run, until
from . import brokers, cluster
from .installation import CLIENTS, HOLDS, Installation, values
from .namespace import TIMEOUT_S, eventually

API_KEY = "key:secret"
PORT = 1884
# The condition by which version 2.2 of the operator makes a pod unready.
GATE = "apps.emqx.io/on-serving"
# EMQX's default between the first 503 and the first closed client.
WAIT_S = 60
CLONE_NEWNET = 0x40000000


async def listen_in(pod: Json, port: int) -> socket.socket:
    container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    tasks = await run("ctr", "-a", "containerd.sock", "-n", "k8s.io", "tasks", "list")
    (pid,) = (line.split()[1] for line in tasks.splitlines() if line.startswith(container))

    def listen() -> socket.socket:
        with open(f"/proc/{pid}/ns/net") as network:
            assert ctypes.CDLL(None).setns(network.fileno(), CLONE_NEWNET) == 0
        return socket.create_server((pod["status"]["podIP"], port), family=cluster.FAMILY)

    # The thread stays in that network, so it has to end here.
    with concurrent.futures.ThreadPoolExecutor(1) as thread:
        return thread.submit(listen).result()


async def set_ready(site: Installation, name: str, is_ready: bool) -> None:
    patch = {"status": {"conditions": [{"type": GATE, "status": str(is_ready)}]}}
    await site.namespace.kubectl("patch", "pod", name, "--subresource", "status", "--patch", json.dumps(patch))


async def start_nodes(site: Installation, *more_pods: str) -> dict[str, EmqxNode]:
    """Adds pods with the operator's condition. Returns the nodes of all pods by name."""
    for name in more_pods:
        spec = brokers.pod_spec() | {"readinessGates": [{"conditionType": GATE}]}
        await site.namespace.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": brokers.LABELS}, "spec": spec})
        await set_ready(site, name, True)
    assert await until(lambda: len(site.brokers.running()) == 3 + len(more_pods), TIMEOUT_S), await site.namespace.describe()
    nodes = {}
    for pod in await site.namespace.pods(brokers.NAME):
        node = nodes[pod["metadata"]["name"]] = EmqxNode(pod["status"]["podIP"], API_KEY, can_evacuate=True)
        await node.serve_api(await listen_in(pod, API_PORT))
        await node.serve_mqtt(await listen_in(pod, PORT), expects_proxy_header=True)
    return nodes


async def until_out_of_dns(site: Installation, name: str) -> None:
    """Waits until no instance finds the pod in DNS any more."""
    address, token = cluster.bracketed((await site.namespace.get(f"pods/{name}"))["status"]["podIP"]), await site.token()
    for instance in await site.pods():

        async def has_noticed() -> bool:
            _, body = await http_get(instance["status"]["podIP"], ADMIN_PORT, "/api/v1/pools/emqx", token)
            return all(each["state"] == "vanished" for each in json.loads(body)["endpoints"] if each["address"] == f"{address}:{PORT}")

        await eventually(f"{name} has left DNS", has_noticed)


async def test_an_evacuation_publishes_no_will_whether_the_503_or_the_loss_of_readiness_comes_first(fresh: Installation) -> None:
    nodes = await start_nodes(fresh, "unready-first", "status-first")
    await fresh.namespace.kubectl("create", "secret", "generic", "emqx-api-key", f"--from-literal=emqx.token={API_KEY}")
    # At this rate, moving the clients takes longer than DNS takes to drop a pod, as it does for a full node at the default rate.
    chosen = values(brokers={"selector": brokers.LABELS, "port": PORT, "apiKeySecret": "emqx-api-key"}, drainRate=2, maxConnections=CLIENTS)
    fresh.has_holds = True
    await fresh.helm("install", chosen | {"settings": HOLDS})
    await fresh.settled()
    await fresh.knows_brokers()
    await fresh.connect()

    for name in ("unready-first", "status-first"):
        index = [fresh.brokers.pods[number].name for number in fresh.brokers.running()].index(name)
        clients = fresh.counts()[index]
        if name == "unready-first":
            await set_ready(fresh, name, False)
            await until_out_of_dns(fresh, name)
        nodes[name].is_evacuating, began = True, time.monotonic()
        if name == "status-first":
            await asyncio.sleep(3)
            await set_ready(fresh, name, False)
            await until_out_of_dns(fresh, name)
        print(
            f"\n  {name}: out of DNS {time.monotonic() - began:.0f} s after the 503, with {fresh.counts()[index]} of {clients} clients",
            end=" ",
        )
        await asyncio.sleep(began + WAIT_S - time.monotonic())
        nodes[name].close_clients()
        assert await fresh.assert_unharmed(f"{name}, closed after {WAIT_S} s") == clients > 0
    for node in nodes.values():
        node.stop()
