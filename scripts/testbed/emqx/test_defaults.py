"""Restarts of the instances with the files of `init --emqx`, in the three cases where a hold would do harm. They end as behind HAProxy."""

import asyncio

from ..acceptance.bed import eventually, start
from ..process import until
from .balancers import STOP_TIMEOUT_S, stop
from .devices import Habits
from .nodes import PASSWORD
from .sides import assert_truly_reported, report

DEVICES = 20
# Longer than a hold.
WILL_TIMEOUT_S = 45
# For the last message and its acknowledgement.
TRANSIT_S = 1
# Several messages come while a device is away.
AWAY = {"messages_per_s": 2, "pause_s": (2, 3), "stay_together": True}


async def move_three_times(sides):
    """Restarts each instance while it has all devices.

    Behind any proxy, a close can lose the message that is in transit. So the application only sends again when all devices are away.
    """

    async def move(fleet, restart):
        connects = [device.connects for device in fleet.devices]

        def have_left():
            return all(not device.is_connected or device.connects > before for device, before in zip(fleet.devices, connects, strict=True))

        with fleet.silent():
            await asyncio.sleep(TRANSIT_S)
            restarting = asyncio.create_task(restart())
            await eventually(have_left, within_s=STOP_TIMEOUT_S)
        await restarting
        await fleet.until_served()

    for instance, haproxy in zip(sides.tier.instances, sides.haproxies.hosts, strict=True):
        await asyncio.gather(move(sides.ours, lambda: stop(instance.process)), move(sides.theirs, lambda: sides.haproxies.restart(haproxy)))
        await start(instance)
        await sides.tier.until_ready()


async def assert_moves_lose_nothing(sides):
    await move_three_times(sides)
    ours, theirs = await sides.both(lambda fleet: fleet.counts())
    report(ours, theirs)
    assert ours.reconnects == theirs.reconnects == 3 * DEVICES
    assert ours.missed == ours.lost_sessions == 0 < ours.messages
    assert_truly_reported(ours, await sides.ours.presence())


async def test_durable_sessions_lose_no_message(durable_node, new_sides):
    sides = await new_sides(durable_node, DEVICES, Habits(**AWAY))
    assert [client["durable"] for client in await durable_node.clients(sides.ours.name)] == [True] * DEVICES
    await assert_moves_lose_nothing(sides)


async def test_persistent_sessions_lose_no_message_with_qos_0(cluster, new_sides):
    await assert_moves_lose_nothing(await new_sides(cluster, DEVICES, Habits(qos=0, **AWAY)))


async def test_devices_of_a_deleted_account_get_their_wills(cluster, new_sides):
    await cluster.set_password("retired", PASSWORD)
    sides = await new_sides(cluster, DEVICES, Habits(user="retired", stay_together=True))
    await cluster.delete_user("retired")
    instance = sides.tier.instances[0]
    await asyncio.gather(stop(instance.process), sides.haproxies.restart(sides.haproxies.hosts[0]))
    await start(instance)
    await sides.both(lambda fleet: eventually(lambda: all(device.denials for device in fleet.devices)))
    await sides.both(lambda fleet: until(lambda: fleet.wills >= DEVICES, WILL_TIMEOUT_S))
    report(f"{sides.ours.wills} wills", f"{sides.theirs.wills} wills")
    assert sides.ours.wills == sides.theirs.wills == DEVICES
