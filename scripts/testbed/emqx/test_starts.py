"""A node that starts or stops may accept every password, or deny the right one. Devices with both kinds keep trying meanwhile.

A wrong password that gets in at a start stays in. One that gets in at a stop can publish until the node closes it.
Single counts depend on the moment of a check, so they are only compared as sums of many rounds.
"""

import asyncio
import contextlib
import time
from collections import Counter

import pytest

from ..acceptance.bed import eventually
from ..emqx_node import API_PORT
from ..stream import Target, Transport
from .balancers import PLAIN_PORT
from .devices import Habits
from .nodes import START_TIMEOUT_S, control
from .sensors import DEVICES, HastyFleet
from .sides import assert_no_more, report

WRONG_PASSWORDS = 8
RIGHT_PASSWORDS = 24
POWER_CUTS, STOPS, WAITS = 10, 20, 5
RESTARTS = 10
# One node then refuses connections already, while the next is in the middle of its stop.
STOPS_APART_S = 0.6
SUBSCRIBED_AFTER_S = 2


class Rounds:
    """Counts devices, behind tidegate and behind HAProxy. A device counts once in each round."""

    def __init__(self, sides, cluster, sees_starts=True):
        self._sides, self._cluster, self._sees_starts = sides, cluster, sees_starts
        self._wrong = {fleet: fleet.add(WRONG_PASSWORDS, "a-wrong-password") for fleet in (sides.ours, sides.theirs)}
        self._sums = {fleet: Counter() for fleet in self._wrong}
        self.ours, self.theirs = self._sums.values()

    async def until_all_are_denied(self):
        denials = {device: device.denials for devices in self._wrong.values() for device in devices}
        await eventually(lambda: all(device.denials > before for device, before in denials.items()), within_s=START_TIMEOUT_S)

    @contextlib.contextmanager
    def counting(self, name, field, wrong):
        """Counts the devices with a wrong or the right password whose field grows meanwhile."""
        devices = {fleet: self._wrong[fleet] if wrong else fleet.devices for fleet in self._wrong}
        before = {device: getattr(device, field) for some in devices.values() for device in some}
        yield
        for fleet, some in devices.items():
            self._sums[fleet][name] += sum(getattr(device, field) > before[device] for device in some)

    @contextlib.asynccontextmanager
    async def start(self):
        """The body starts the nodes. All devices with the right password have to get in again."""
        began = time.monotonic()
        with (
            self.counting("wrong in at a start", "connects", wrong=True),
            self.counting("right denied", "denials", wrong=False),
            self.counting("right answered after a wait", "late_answers", wrong=False),
        ):
            yield
            await self._cluster.until_formed()
            await self._sides.tier.until_ready()
            if not self._sees_starts:
                await self._sides.both(self._close_unsubscribed)
            await self._sides.both(lambda fleet: fleet.until_served())
        for fleet, wrong in self._wrong.items():
            connected = {client["clientid"] for client in await self._cluster.clients(fleet.name)}
            assert all(device.id in connected and device.accepted_at > began for device in fleet.devices)
            staying = [device for device in wrong if device.id in connected]
            self._sums[fleet]["wrong stay"] += len(staying)
            # They have to try again in the next round.
            for device in staying:
                await self._cluster.api(f"clients/{device.id}", "DELETE")
        print()
        report(dict(self.ours), dict(self.theirs))

    async def _close_unsubscribed(self, fleet):
        """A starting node denies subscriptions, too, and the devices only ask again after their next login."""
        await eventually(lambda: all(device.is_connected for device in fleet.devices), within_s=START_TIMEOUT_S)
        await asyncio.sleep(SUBSCRIBED_AFTER_S)
        unsubscribed = {client["clientid"] for client in await self._cluster.clients(fleet.name) if not client["subscriptions_cnt"]}
        for name in unsubscribed & {device.id for device in fleet.devices}:
            self._sums[fleet]["subscription denied"] += 1
            await self._cluster.api(f"clients/{name}", "DELETE")

    def assert_no_more(self, *names):
        for name in names:
            assert self.ours[name] <= self.theirs[name], name


@pytest.fixture
async def sides(cluster, new_sides):
    return await new_sides(cluster, RIGHT_PASSWORDS, Habits(messages_per_s=1))


@pytest.fixture
async def rounds(sides, cluster):
    return Rounds(sides, cluster)


async def until_a_port_opens(nodes):
    async def is_open():
        streams = await asyncio.gather(*(Target(node.host).open() for node in nodes), return_exceptions=True)
        opened = [stream for stream in streams if not isinstance(stream, OSError)]
        for stream in opened:
            stream.close()
        return opened

    await eventually(is_open, within_s=START_TIMEOUT_S)


@pytest.mark.timeout(POWER_CUTS * START_TIMEOUT_S)
async def test_power_cuts(sides, cluster, rounds):
    """In every second round, the balancers start with the first MQTT port, so their first check meets a starting node."""
    for number in range(POWER_CUTS):
        await rounds.until_all_are_denied()
        await control("kill", cluster.nodes)
        sides.tier.kill()
        sides.haproxies.kill()
        async with rounds.start():
            await control("start", cluster.nodes)
            if number % 2:
                await until_a_port_opens(cluster.nodes)
            await asyncio.gather(sides.tier.start(), sides.haproxies.start())
    assert rounds.ours["wrong stay"] == 0
    rounds.assert_no_more("right denied")


async def restart_all(cluster, rounds, apart_s, name):
    async def stop(place, node):
        await asyncio.sleep(place * apart_s)
        await control("stop", [node])

    await rounds.until_all_are_denied()
    with rounds.counting(name, "connects", wrong=True):
        await asyncio.gather(*(stop(place, node) for place, node in enumerate(cluster.nodes)))
    async with rounds.start():
        await control("start", cluster.nodes)


@pytest.mark.cluster
@pytest.mark.timeout(STOPS * START_TIMEOUT_S)
async def test_restarts_of_nodes_that_stop_shortly_after_each_other(cluster, rounds):
    for _ in range(STOPS):
        await restart_all(cluster, rounds, STOPS_APART_S, "wrong in at a stop")
    assert rounds.ours["wrong stay"] == 0
    rounds.assert_no_more("right denied", "wrong in at a stop")


@pytest.mark.cluster
@pytest.mark.timeout(STOPS * START_TIMEOUT_S)
async def test_restarts_with_a_check_of_the_mqtt_port(cluster, new_sides):
    """Neither side can see a start or a stop then, so both let some wrong passwords in."""
    sides = await new_sides(cluster, RIGHT_PASSWORDS, Habits(messages_per_s=1), for_emqx=False)
    rounds = Rounds(sides, cluster, sees_starts=False)
    names = {apart_s: f"wrong in at stops {apart_s} s apart" for apart_s in (STOPS_APART_S, 2)}
    for _ in range(STOPS // len(names)):
        for apart_s, name in names.items():
            await restart_all(cluster, rounds, apart_s, name)
    for name in ("wrong stay", "right denied", "subscription denied", *names.values()):
        assert_no_more(name, rounds.ours[name], rounds.theirs[name])


@pytest.mark.cluster
@pytest.mark.timeout(WAITS * 2 * START_TIMEOUT_S)
async def test_clients_that_wait_for_a_starting_node(sides, cluster, rounds):
    """A whole restart outlasts the wait for a broker. So the last node only goes out of reach when the others open their MQTT ports."""
    last, *others = cluster.nodes
    for _ in range(WAITS):
        await rounds.until_all_are_denied()
        await control("kill", others)
        await sides.both(lambda fleet: fleet.until_served())
        async with rounds.start():
            await control("start", others)
            await until_a_port_opens(others)
            cut_at = time.monotonic()
            async with last.filtering(f"tcp dport {{ {Transport.TCP.value}, {API_PORT} }} reject with tcp reset"):
                devices = sides.ours.devices + sides.theirs.devices
                await eventually(lambda: all(device.accepted_at > cut_at for device in devices), within_s=START_TIMEOUT_S)
    assert rounds.ours["wrong stay"] == 0 < rounds.ours["right answered after a wait"]
    rounds.assert_no_more("right denied")


@pytest.mark.timeout(RESTARTS * START_TIMEOUT_S)
async def test_restarts_under_sensors_and_devices_that_give_up(sides, cluster, rounds):
    """Retained messages do not outlive a restart, so each round has new sensors, which begin when the nodes have stopped."""
    for _ in range(RESTARTS):
        await rounds.until_all_are_denied()
        await control("stop", cluster.nodes)
        fleets = [HastyFleet(each.hosts, PLAIN_PORT) for each in (sides.tier, sides.haproxies)]
        try:
            async with rounds.start():
                await control("start", cluster.nodes)
            for fleet in fleets:
                fleet.stop_sensors()
            await eventually(lambda fleets=fleets: all(fleet.connected == DEVICES for fleet in fleets), within_s=START_TIMEOUT_S)
            delivered = await asyncio.gather(*(fleet.count_delivered(cluster.nodes[0].host) for fleet in fleets))
            for fleet, count, sums in zip(fleets, delivered, (rounds.ours, rounds.theirs), strict=True):
                sums.update({"values": fleet.values, "lost values": fleet.values - count, "thrown out": fleet.thrown_out})
        finally:
            for fleet in fleets:
                fleet.stop()
    report(dict(rounds.ours), dict(rounds.theirs))
    assert rounds.ours["wrong stay"] == 0 and rounds.ours["lost values"] < rounds.ours["values"]
    rounds.assert_no_more("lost values", "thrown out")


def assert_few_stay(rounds):
    ours, theirs = rounds.ours["wrong stay"], rounds.theirs["wrong stay"]
    assert ours == 0 or ours <= theirs < WRONG_PASSWORDS


async def test_restart_of_the_cluster(cluster, rounds):
    await rounds.until_all_are_denied()
    await control("stop", cluster.nodes)
    async with rounds.start():
        await control("start", cluster.nodes)
    assert_few_stay(rounds)


@pytest.mark.cluster
async def test_rolling_restart(sides, cluster, rounds):
    await rounds.until_all_are_denied()
    async with rounds.start():
        for node in cluster.nodes:
            await control("stop", [node])
            await control("start", [node])
            await cluster.until_formed()
            await sides.tier.until_state(node, "up")
    assert_few_stay(rounds)
