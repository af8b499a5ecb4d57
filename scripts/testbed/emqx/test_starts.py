"""A node that starts may accept every password. No more devices with a wrong one may stay in behind tidegate than behind HAProxy.

Two counts are only printed, because they depend on the moment of a check: right passwords that were denied, and wrong ones that got in
at all. A node that stops can let those in, too, but then closes them.
"""

import asyncio
import contextlib

import pytest

from ..acceptance.bed import eventually
from .nodes import control
from .sides import report

WRONG_PASSWORDS = 8


@contextlib.asynccontextmanager
async def with_wrong_passwords(sides, cluster, may_equal_haproxy=True):
    wrong = {fleet: fleet.add(WRONG_PASSWORDS, "a-wrong-password") for fleet in (sides.ours, sides.theirs)}

    async def outcome(fleet):
        counts = await fleet.counts()
        assert counts.reconnects >= len(fleet.devices)
        connected = {client["clientid"] for client in await cluster.clients(fleet.name)}
        assert connected >= {device.id for device in fleet.devices}
        got_in, stay = sum(device.connects > 0 for device in wrong[fleet]), sum(device.id in connected for device in wrong[fleet])
        denied = sum(device.denials > 0 for device in fleet.devices)
        return stay, f"of {WRONG_PASSWORDS} wrong passwords {got_in} got in and {stay} stay, {denied} right ones denied, {counts}"

    await eventually(lambda: all(device.denials for devices in wrong.values() for device in devices))
    yield
    await cluster.until_formed()
    await sides.tier.until_ready()
    (ours, our_line), (theirs, their_line) = await sides.both(outcome)
    report(our_line, their_line)
    assert ours == 0 or (may_equal_haproxy and ours <= theirs < WRONG_PASSWORDS)


async def test_power_cut(sides, cluster):
    async with with_wrong_passwords(sides, cluster, may_equal_haproxy=False):
        await control("kill", cluster.nodes)
        sides.tier.kill()
        sides.haproxies.kill()
        await asyncio.gather(control("start", cluster.nodes), sides.tier.start(), sides.haproxies.start())


async def test_restart_of_the_cluster(sides, cluster):
    async with with_wrong_passwords(sides, cluster):
        await control("stop", cluster.nodes)
        await control("start", cluster.nodes)


@pytest.mark.cluster
async def test_rolling_restart(sides, cluster):
    async with with_wrong_passwords(sides, cluster):
        for node in cluster.nodes:
            await control("stop", [node])
            await control("start", [node])
            await cluster.until_formed()
            await sides.tier.until_state(node, "up")
