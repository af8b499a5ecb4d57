"""Planned closes under busy devices, over TCP and over WebSocket to the nodes.

HAProxy closes its devices at the same time, as a control for missed messages. It speaks TCP to the nodes in both cases.
"""

import asyncio
import signal
import ssl

import pytest

from ..acceptance.bed import eventually, start
from ..stream import Target, Transport
from .balancers import PLAIN_PORT, TLS_PORT, HAProxies, InitTier
from .sides import Sides, assert_unharmed, report

DEVICES = 60
MESSAGES_PER_S = 10
# Over WebSocket, EMQX misses a DISCONNECT if the connection ends while it sends. That is a race, so it takes many moves to meet it.
EMPTIED_NODES = {Transport.TCP: 6, Transport.WS: 30}


@pytest.fixture(params=[Transport.TCP, Transport.WS], ids=["tcp", "websocket"])
def transport(request):
    return request.param


@pytest.fixture
async def sides(bed, cluster, transport, new_fleet):
    tier, haproxies = InitTier(bed, cluster.nodes, transport.value), HAProxies(bed, cluster.nodes)
    await tier.init()
    if transport.is_websocket:
        tier.edit(lambda text: text + 'transport = "ws"\n')
    await asyncio.gather(tier.start(), haproxies.start())
    await tier.until_ready()
    # An upgrade hands over plain connections, and closes those with TLS.
    tls = ssl.create_default_context(cafile=tier.folder / "ca.crt")
    ours = [Target(host, PLAIN_PORT) for host in tier.hosts] + [Target(host, TLS_PORT, tls) for host in tier.hosts]
    theirs = [Target(host, PLAIN_PORT) for host in haproxies.hosts]
    sides = Sides(tier, haproxies, *(new_fleet(each, cluster.nodes[0].host, messages_per_s=MESSAGES_PER_S) for each in (ours, theirs)))
    await sides.both(lambda fleet: fleet.join(DEVICES))
    return sides


async def assert_moved_without_harm(sides, at_least):
    await sides.ours.until_served()
    await sides.tier.until_no_hold()
    ours, theirs = await sides.both(lambda fleet: fleet.counts())
    report(ours, theirs)
    assert_unharmed(ours, theirs)
    assert ours.reconnects >= at_least


async def empty(sides, node):
    await asyncio.gather(sides.tier.command("empty", node.host, "--timeout", "60s"), sides.haproxies.empty(node))
    await sides.both(lambda fleet: fleet.until_served())


async def undrain(sides, *nodes):
    for node in nodes:
        await asyncio.gather(sides.tier.command("undrain", node.host), sides.haproxies.undrain(node))
    await sides.tier.until_ready()


async def until_ended(process):
    await eventually(lambda: process.exit_code is not None, within_s=90)


@pytest.mark.cluster
async def test_empty(sides, cluster, transport):
    for turn in range(EMPTIED_NODES[transport]):
        node = cluster.nodes[turn % len(cluster.nodes)]
        await empty(sides, node)
        await undrain(sides, node)
    await assert_moved_without_harm(sides, at_least=EMPTIED_NODES[transport] * DEVICES // 4)


@pytest.mark.cluster
async def test_level(sides, cluster):
    full, *others = cluster.nodes
    for node in others:
        await empty(sides, node)
    await undrain(sides, *others)
    moved = (await sides.ours.counts()).reconnects
    await asyncio.gather(sides.tier.command("level"), sides.haproxies.close_clients(full))

    async def on_fullest_node():
        nodes = [client["node"] for client in await cluster.clients(sides.ours.name)]
        return max(map(nodes.count, set(nodes))) if len(nodes) == DEVICES else DEVICES

    # The tier's tolerance is one connection for each instance.
    await eventually(on_fullest_node, lambda count: count <= DEVICES // len(cluster.nodes) + len(sides.tier.instances), within_s=60)
    await assert_moved_without_harm(sides, at_least=moved + DEVICES // 2)


async def test_graceful_shutdown(sides):
    for instance, haproxy in zip(sides.tier.instances, sides.haproxies.hosts, strict=True):
        instance.process.send_signal(signal.SIGTERM)
        await asyncio.gather(until_ended(instance.process), sides.haproxies.restart(haproxy))
        await start(instance)
        await sides.tier.until_ready()
    await assert_moved_without_harm(sides, at_least=DEVICES)


async def test_upgrade(sides):
    """An old process would take 15 minutes to close its connections with TLS. SIGTERM shortens that."""
    plain = [device for device in sides.ours.devices if not device.uses_tls]
    old = [instance.process for instance in sides.tier.instances]
    await sides.tier.start()
    await sides.ours.until_served()
    for process in old:
        process.send_signal(signal.SIGTERM)
    await asyncio.gather(*map(until_ended, old), sides.haproxies.restart(sides.haproxies.hosts[0]))
    await sides.tier.until_ready()
    await assert_moved_without_harm(sides, at_least=DEVICES // 2)
    assert plain and (await sides.ours.counts(plain)).reconnects == 0
