"""Faults of nodes and of the network, beside HAProxy. The application is at the first node, which is spared."""

import asyncio
import contextlib
import time

import pytest

from ..acceptance.bed import eventually
from ..emqx_node import API_PORT
from ..stream import Transport
from .devices import KEEP_ALIVE_S
from .nodes import START_TIMEOUT_S, control
from .sides import PHASE_S, assert_no_worse, report

NEWCOMERS = 30
# Long enough for a device to give up its first CONNECT.
FREEZE_S = KEEP_ALIVE_S + 5
NETWORK_FAULT_S = 5


async def compare(sides):
    ours, theirs = await sides.both(lambda fleet: fleet.counts())
    report(ours, theirs)
    assert_no_worse(ours, theirs)
    return ours


async def devices_beside(node, cluster, fleet):
    elsewhere = {client["clientid"] for client in await cluster.clients(fleet.name) if client["node"] != node.name}
    return [device for device in fleet.devices if device.id in elsewhere]


async def assert_unaffected(fleet, devices):
    counts = await fleet.counts(devices)
    assert counts.reconnects == counts.missed == 0 < counts.messages


@pytest.mark.cluster
async def test_killed_node(sides, cluster):
    victim = cluster.nodes[-1]
    spared = await devices_beside(victim, cluster, sides.ours)
    await control("kill", [victim])
    await sides.tier.until_state(victim, "down")
    counts = await compare(sides)
    assert counts.lost_sessions == len(sides.ours.devices) - len(spared) > 0 == counts.wills
    await assert_unaffected(sides.ours, spared)


@pytest.mark.cluster
async def test_two_frozen_nodes(sides, cluster):
    await control("pause", cluster.nodes[1:])
    try:
        for fleet in (sides.ours, sides.theirs):
            fleet.add(NEWCOMERS)
        await asyncio.sleep(FREEZE_S)
        for node in cluster.nodes[1:]:
            await sides.tier.until_state(node, "down")
    finally:
        await control("unpause", cluster.nodes[1:])
    await sides.tier.until_ready()
    await sides.both(lambda fleet: fleet.until_served())
    await compare(sides)


@pytest.mark.cluster
async def test_split_that_heals(sides, cluster):
    """With the routing probe of guide 5. EMQX heals the split by restarting the applications of the node that was cut off."""
    *others, cut_off = cluster.nodes
    await sides.tier.turn_on_routing_probe(cluster)
    spared = await devices_beside(cut_off, cluster, sides.ours)
    async with contextlib.AsyncExitStack() as split:
        for node, peers in [(cut_off, others), *((other, [cut_off]) for other in others)]:
            rules = [f"ip saddr {peer.host} tcp flags & rst == 0 reject with tcp reset" for peer in peers]
            await split.enter_async_context(node.filtering(*rules))
        await sides.tier.until_state(cut_off, "degraded")
        newcomers = [fleet.add(NEWCOMERS) for fleet in (sides.ours, sides.theirs)]
        await eventually(lambda: all(device.connects for side in newcomers for device in side), within_s=60)
        await eventually(lambda: all(device.received for device in newcomers[0]))
        there = {client["clientid"] for client in await cluster.clients(node=cut_off) if client["node"] == cut_off.name}
        ours, theirs = (sum(device.id in there for device in side) for side in newcomers)
        print(f"of {NEWCOMERS} new devices, tidegate sent {ours} to the cut-off node and HAProxy {theirs};", end=" ")
        assert ours == 0
    await cluster.until_formed()
    await sides.tier.until_state(cut_off, "up", START_TIMEOUT_S)
    await compare(sides)
    await assert_unaffected(sides.ours, spared + newcomers[0])


async def test_network_fault_between_the_tier_and_all_nodes(sides, cluster):
    """Connected devices notice nothing. New ones, which arrive as the fault ends, get in as soon as behind HAProxy."""
    rule = f"tcp dport {{ {Transport.TCP.value}, {API_PORT} }} drop"

    async def cut(node):
        async with node.filtering(rule):
            await asyncio.sleep(NETWORK_FAULT_S)

    connected = list(sides.ours.devices)
    await asyncio.gather(*map(cut, cluster.nodes))
    ended_at = time.monotonic()
    newcomers = await sides.both(lambda fleet: fleet.join(NEWCOMERS))
    ours, theirs = (max(device.accepted_at for device in side) - ended_at for side in newcomers)
    print(f"{NEWCOMERS} new devices are in after {ours:.1f} s, behind HAProxy after {theirs:.1f} s;", end=" ")
    assert (await compare(sides)).wills == 0
    await assert_unaffected(sides.ours, connected)
    assert ours <= theirs + PHASE_S
