"""The fixtures. All scenarios share one cluster, and each has its own tier and devices."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Callable, Iterator, Sequence

import pytest

from ..acceptance.bed import Bed
from ..process import call
from ..stream import Target
from .balancers import PLAIN_PORT, HAProxies, InitTier
from .devices import Fleet
from .nodes import Cluster, image
from .sides import Sides

# On each side.
DEVICES = 60


@pytest.fixture(scope="session")
def shared_cluster() -> Iterator[Cluster]:
    # Lets pytest remove the containers, as after Ctrl-C.
    for number in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)
    cluster = Cluster(f"tidegate-emqx-{os.getpid()}")
    try:
        asyncio.run(cluster.create())
        print(f"\nEMQX {'.'.join(map(str, cluster.version))} of the image {image()}, nodes: {len(cluster.nodes)}")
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
    def new(targets: Sequence[Target], node_host: str, **options: int) -> Fleet:
        fleet = Fleet(targets, node_host, **options)
        bed.cleanup.callback(fleet.stop)
        return fleet

    return new


@pytest.fixture
async def tier(bed: Bed, cluster: Cluster) -> InitTier:
    tier = InitTier(bed, cluster.nodes)
    await tier.init()
    await tier.start()
    await tier.until_ready()
    return tier


@pytest.fixture
async def sides(bed: Bed, cluster: Cluster, tier: InitTier, new_fleet: Callable[..., Fleet]) -> Sides:
    haproxies = HAProxies(bed, cluster.nodes)
    await haproxies.start()
    ours, theirs = (new_fleet([Target(host, PLAIN_PORT) for host in each.hosts], cluster.nodes[0].host) for each in (tier, haproxies))
    sides = Sides(tier, haproxies, ours, theirs)
    await sides.both(lambda fleet: fleet.join(DEVICES))
    return sides
