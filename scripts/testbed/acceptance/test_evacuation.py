"""`empty_evacuating_after`, with nodes that evacuate as EMQX does: they answer 503, wait, and close their clients, whose wills follow."""

import asyncio
import json

import pytest

from ..emqx_answers import AVAILABILITY, REBALANCE_STATUS
from ..emqx_node import EmqxNode
from ..stream import Target
from ..subscribers import Subscribers
from .bed import HOLDS, TIER, A, B, C, D, configure, ended_holds, endpoint, eventually, throughout, until_endpoint, until_up
from .links import Link

CONFIG = f"""
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["{A}:1883", "{B}:1883", "{C}:1883"]
health = {{ probe = "http", interval = "1s", headers = {{ asked-by = "$name" }} }}
"""
EMPTIES = 'empty_evacuating_after = "1s"\n'
API_KEY = 'load = { token_file = "emqx.token" }\n'


class Node(Link):
    """One node of the cluster that the mosquitto at D stands for, with its API."""

    def __init__(self, host):
        super().__init__(host, D)
        # None, "evacuation" or "rebalance".
        self.process = None
        # Only instances whose names begin like this see it.
        self.seen_by = b"lb-"
        # The API key has the scope `cluster_operations`, which EMQX demands if it has scopes (emqx_node_rebalance_api.erl).
        self.has_scope = True
        self._usual = EmqxNode(D, "KEY:SECRET", can_evacuate=True)

    async def start(self, bed):
        bed.cleanup.callback((await asyncio.start_server(self._answer, self.host, 18083)).close)
        return await super().start(bed)

    async def _answer(self, reader, writer):
        request = await reader.readuntil(b"\r\n\r\n")
        status, body = self._usual.response(request)
        if AVAILABILITY.encode() in request and self.process and b"asked-by: " + self.seen_by in request:
            status = 503
        elif REBALANCE_STATUS.encode() in request and status == 200:
            if not self.has_scope:
                status = 403
            elif self.process:
                body = json.dumps({"status": "enabled", "process": self.process})
        writer.write(f"HTTP/1.1 {status} -\r\ncontent-length: {len(body)}\r\n\r\n{body}".encode())
        writer.close()


@pytest.fixture
async def site(bed):
    """Returns a function that starts the nodes, a tier with further keys of its pool, and nine clients."""
    await bed.mosquitto(D)
    nodes = [await Node(host).start(bed) for host in (A, B, C)]

    async def start(keys, token="KEY:SECRET", holds=""):
        bed.write("emqx.token", token)
        tier = await bed.tier(holds + CONFIG + keys)
        for member in tier:
            await until_up(member, 3)
        await devices.attach_application(Target(D, 1883))
        await devices.join(9)
        return nodes, tier, devices

    async with Subscribers("devices", [Target(host, 1883) for host in TIER]).running() as devices:
        yield start


async def clients_on(tier, host):
    return sum([(await endpoint(member, host))["own_connections"] for member in tier])


@pytest.mark.parametrize("keys", [EMPTIES, EMPTIES + API_KEY])
@pytest.mark.parametrize("holds", ["", HOLDS], ids=["by default", "with holds"])
async def test_clients_are_moved_before_the_evacuation_closes_them(site, keys, holds):
    nodes, tier, devices = await site(keys, holds=holds)
    there = await clients_on(tier, C)
    nodes[2].process = "evacuation"
    await eventually(lambda: devices.connects == 9 + there and devices.absent() == 0 and nodes[2].connections == 0)
    nodes[2].cut()
    held = there if holds else 0
    await eventually(lambda: ended_holds(tier, "released"), lambda count: count == held)
    await eventually(lambda: devices.wills == there - held)
    await throughout(1, lambda: devices.wills == there - held)
    assert there > 0


async def test_without_the_key_the_evacuation_publishes_all_wills_in_spite_of_holds(site):
    nodes, tier, devices = await site("", holds=HOLDS)
    there = await clients_on(tier, C)
    nodes[2].process = "evacuation"
    await until_endpoint(tier[0], C, lambda view: view["state"] == "draining")
    await throughout(2, lambda: devices.connects == 9)
    nodes[2].cut()
    await eventually(lambda: devices.wills == there > 0)


@pytest.mark.parametrize(
    ("process", "token", "why"),
    [("rebalance", "KEY:SECRET", "it is a donor of a rebalance"), ("evacuation", "KEY:WRONG", "its API does not confirm")],
)
async def test_with_an_api_key_only_a_confirmed_evacuation_moves_clients(site, process, token, why):
    nodes, tier, devices = await site(EMPTIES + API_KEY, token)
    nodes[2].process = process
    await until_endpoint(tier[0], C, lambda view: f"not emptied: {why}" in view["why"])
    await throughout(3, lambda: devices.connects == 9)


async def test_a_key_without_the_scope_is_reported_before_any_evacuation(bed):
    await bed.mosquitto(D)
    for host in (A, B, C):
        (await Node(host).start(bed)).has_scope = False
    bed.write("emqx.token", "KEY:SECRET")
    lb = await bed.tidegate(CONFIG + EMPTIES + API_KEY)
    (problem,) = (await eventually(lambda: lb.get("problems"), lambda found: found["problems"]))["problems"]
    assert problem["cause"] == "api_key_refused" and "cluster_operations" in problem["advice"]

    configure(lb, CONFIG + EMPTIES)
    await lb.command("reload")
    await eventually(lambda: lb.get("problems"), lambda found: not found["problems"])


async def test_the_view_of_one_instance_moves_no_client(site):
    nodes, tier, devices = await site(EMPTIES)
    for node in nodes[1:]:
        node.process, node.seen_by = "evacuation", b"lb-0"
    await until_endpoint(tier[0], C, lambda view: "not emptied: no other instance sees" in view["why"])
    await throughout(3, lambda: devices.connects == 9)


@pytest.mark.timed
async def test_no_client_is_moved_when_all_brokers_report_an_evacuation(site):
    nodes, tier, devices = await site(EMPTIES.replace("1s", "3s"))
    for node in nodes:
        node.process = "evacuation"
    await until_endpoint(tier[0], C, lambda view: "not emptied: no other broker is up" in view["why"])
    await throughout(5, lambda: devices.connects == 9)
