"""Planned closes under busy devices, over TCP and over WebSocket to the nodes, with the defaults and with holds.

One device in five has no will, and most publish until they are closed. HAProxy closes its devices at the same time, as a control for
missed messages and wills. It speaks TCP to the nodes in both cases.
"""

import asyncio
import dataclasses
import itertools
import ssl

import pytest

from ..acceptance.bed import eventually, start, throughout
from ..stream import Target, Transport
from .balancers import PLAIN_PORT, TLS_PORT, HAProxies, InitTier, stop
from .devices import Habits
from .nodes import control
from .sides import Sides, assert_truly_reported, assert_unharmed, report

DEVICES = 60
BUSY = Habits(messages_per_s=10, no_will_every=5, reports_every=5)
# Over WebSocket, EMQX loses a session if the connection ends while it sends. That is a race, which about one move in 100 meets.
MOVES = 1000
# Far longer than `empty` takes to close the devices.
LONG_PAUSE_S = (1, 8)
# So many holds are looked up at the nodes.
WITNESSES = 5
QUIET_S = 3


@pytest.fixture(params=[Transport.TCP, Transport.WS], ids=["tcp", "websocket"])
def transport(request):
    return request.param


@pytest.fixture(params=[False, True], ids=["defaults", "holds"])
def has_holds(request):
    return request.param


@pytest.fixture
def habits():
    return BUSY


@dataclasses.dataclass
class Moves(Sides):
    has_holds: bool
    # The devices that EMQX still took for connected at the end of their pause.
    held: list[str] = dataclasses.field(default_factory=list)


@pytest.fixture
async def sides(bed, cluster, transport, has_holds, habits, new_fleet):
    async def look_for_hold(device):
        if device.has_will and len(sides.held) < WITNESSES and (await cluster.api(f"clients/{device.id}"))["connected"]:
            sides.held.append(device.id)

    tier, haproxies = InitTier(bed, cluster.nodes, transport.value), HAProxies(bed, cluster.nodes)
    await tier.init()
    if transport.is_websocket:
        tier.speak_websocket()
    if has_holds:
        tier.turn_on_holds()
    await asyncio.gather(tier.start(), haproxies.start())
    await tier.until_ready()
    # An upgrade hands over plain connections, and leaves those with TLS in the old process.
    tls = ssl.create_default_context(cafile=tier.folder / "ca.crt")
    ours = [Target(host, PLAIN_PORT) for host in tier.hosts] + [Target(host, TLS_PORT, tls) for host in tier.hosts]
    theirs = [Target(host, PLAIN_PORT) for host in haproxies.hosts]
    sides = Moves(tier, haproxies, *(new_fleet(each, cluster.nodes[0].host, habits) for each in (ours, theirs)), has_holds)
    if has_holds:
        sides.ours.before_return = look_for_hold
    await sides.both(lambda fleet: fleet.join(DEVICES))
    return sides


async def assert_moved_without_harm(sides, at_least, has_control=True):
    await sides.ours.until_served()
    await sides.tier.until_no_hold()
    ours, theirs = await sides.both(lambda fleet: fleet.counts())
    our_presence, their_presence = await sides.both(lambda fleet: fleet.presence())
    report(f"{ours}, {our_presence}", f"{theirs}, {their_presence}")
    assert_unharmed(ours, theirs if has_control else None)
    assert_truly_reported(ours, our_presence, sides.has_holds)
    # Devices with and without a will have moved.
    assert ours.reconnects >= at_least and ours.reconnects > our_presence.closes > 0
    assert our_presence.reports > 0
    if has_control:
        # This also shows that the application sees wills.
        assert theirs.wills > 0
    if sides.has_holds:
        assert len(sides.held) >= WITNESSES


async def empty(sides, node):
    await asyncio.gather(sides.tier.command("empty", node.host, "--timeout", "60s"), sides.haproxies.empty(node))


async def undrain(sides, *nodes):
    await sides.both(lambda fleet: fleet.until_served())
    for node in nodes:
        await asyncio.gather(sides.tier.command("undrain", node.host), sides.haproxies.undrain(node))
    await sides.tier.until_ready()


@pytest.mark.cluster
async def test_empty(sides, cluster):
    # A turn moves half of the devices.
    for node in itertools.islice(itertools.cycle(cluster.nodes), 4 * MOVES // DEVICES):
        await empty(sides, node)
        await undrain(sides, node)
        if sum(device.connects - 1 for device in sides.ours.devices) >= MOVES:
            break
    await assert_moved_without_harm(sides, at_least=MOVES)


@pytest.mark.cluster
@pytest.mark.parametrize("habits", [dataclasses.replace(BUSY, pause_s=LONG_PAUSE_S)], ids=["slow"])
async def test_node_that_stops_as_soon_as_empty_returns(sides, cluster):
    """The node is killed, because a graceful stop would give the devices more time.

    HAProxy waits for no device. It closes its own at the kill, and so shows that a session on that node is lost.
    """
    node = cluster.nodes[-1]
    await sides.tier.command("empty", node.host, "--timeout", "60s")
    await asyncio.gather(sides.haproxies.empty(node), control("kill", [node]))
    await assert_moved_without_harm(sides, at_least=DEVICES // 4, has_control=False)
    assert (await sides.theirs.counts()).lost_sessions > 0


@pytest.mark.cluster
async def test_level(sides, cluster):
    full, *others = cluster.nodes
    for node in others:
        await empty(sides, node)
        await sides.both(lambda fleet: fleet.until_served())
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
        await asyncio.gather(stop(instance.process), sides.haproxies.restart(haproxy))
        await start(instance)
        await sides.tier.until_ready()
    await assert_moved_without_harm(sides, at_least=DEVICES)


async def test_upgrade(sides):
    """An upgrade closes nobody. An old process keeps its connections with TLS until it gets SIGTERM."""
    plain = [device for device in sides.ours.devices if not device.uses_tls]
    old = [instance.process for instance in sides.tier.instances]
    await sides.tier.start()
    await throughout(QUIET_S, sides.ours.counts, lambda counts: counts.reconnects == counts.wills == counts.missed == 0)
    await asyncio.gather(*map(stop, old), sides.haproxies.restart(sides.haproxies.hosts[0]))
    await sides.tier.until_ready()
    await assert_moved_without_harm(sides, at_least=DEVICES // 2)
    assert plain and (await sides.ours.counts(plain)).reconnects == 0
