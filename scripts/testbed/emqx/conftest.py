"""The fixtures. All scenarios share one cluster, and each has its own tier and devices."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence

import pytest

from ..acceptance.bed import Bed
from ..process import call
from ..stream import Target
from .balancers import PLAIN_PORT, HAProxies, InitTier
from .devices import Fleet, Habits
from .nodes import DURABLE_SESSIONS, Cluster, image
from .sides import Sides

# On each side.
DEVICES = 60


@pytest.fixture(scope="session", autouse=True)
def interruptible() -> None:
    """Lets pytest remove the containers, as after Ctrl-C."""
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)


@pytest.fixture(scope="session")
def shared_cluster() -> Iterator[Cluster]:
    cluster = Cluster(f"tidegate-emqx-{os.getpid()}")
    try:
        asyncio.run(cluster.create())
        print(f"\nEMQX {'.'.join(map(str, cluster.version))} of the image {image()}, nodes: {len(cluster.nodes)}")
        yield cluster
    finally:
        asyncio.run(cluster.remove())


@pytest.fixture
def durable_node() -> Iterator[Cluster]:
    cluster = Cluster(f"tidegate-emqx-durable-{os.getpid()}")
    try:
        asyncio.run(cluster.create(1, DURABLE_SESSIONS))
        yield cluster
    finally:
        asyncio.run(cluster.remove())


@pytest.fixture
async def bed(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Bed]:
    """Its folder stays after a failure, with the logs of the balancers and the nodes."""
    bed = Bed(tmp_path_factory.mktemp("bed"))
    with bed.cleanup:
        yield bed


@pytest.fixture
async def cluster(shared_cluster: Cluster, bed: Bed, request: pytest.FixtureRequest) -> AsyncIterator[Cluster]:
    if request.node.get_closest_marker("cluster") and len(shared_cluster.nodes) == 1:
        pytest.skip("this version forms no cluster without a licence")
    await shared_cluster.restore()
    failed = request.session.testsfailed
    yield shared_cluster
    if request.session.testsfailed > failed:
        for node in shared_cluster.nodes:
            log = await call("docker", "logs", node.container)
            (bed.folder / f"{node.container}.log").write_text(log.stdout + log.stderr)
        print(f"\nlogs are in {bed.folder}")


@pytest.fixture
def new_fleet(bed: Bed) -> Callable[..., Fleet]:
    def new(targets: Sequence[Target], node_host: str, habits: Habits | None = None) -> Fleet:
        fleet = Fleet(targets, node_host, habits or Habits())
        bed.cleanup.callback(fleet.stop)
        return fleet

    return new


@pytest.fixture
async def tier(bed: Bed, cluster: Cluster) -> InitTier:
    return await _start_tier(bed, cluster)


@pytest.fixture
def new_sides(bed: Bed, new_fleet: Callable[..., Fleet]) -> Callable[..., Awaitable[Sides]]:
    """The files of `init` stay as they are. Without `for_emqx`, both sides only check the MQTT port."""

    async def new(cluster: Cluster, devices: int, habits: Habits | None = None, for_emqx: bool = True) -> Sides:
        haproxies = HAProxies(bed, cluster.nodes, for_emqx)
        tier, _ = await asyncio.gather(_start_tier(bed, cluster, for_emqx), haproxies.start())
        targets = ([Target(host, PLAIN_PORT) for host in each.hosts] for each in (tier, haproxies))
        sides = Sides(tier, haproxies, *(new_fleet(each, cluster.nodes[0].host, habits) for each in targets))
        await sides.both(lambda fleet: fleet.join(devices))
        return sides

    return new


@pytest.fixture
async def sides(cluster: Cluster, new_sides: Callable[..., Awaitable[Sides]]) -> Sides:
    return await new_sides(cluster, DEVICES)


async def _start_tier(bed: Bed, cluster: Cluster, for_emqx: bool = True) -> InitTier:
    tier = InitTier(bed, cluster.nodes)
    await tier.init(for_emqx)
    await tier.start()
    await tier.until_ready()
    return tier
