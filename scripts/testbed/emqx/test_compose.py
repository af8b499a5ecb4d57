"""Both Compose files with EMQX. One more file makes their network internal, turns telemetry off, and adds the application's listener.

An internal network publishes no ports, so the devices connect to the addresses of the containers.
"""

import asyncio
import json
import os
from dataclasses import dataclass

import pytest

from ..acceptance.bed import eventually
from ..containers.cluster import docker, networks_of
from ..containers.host import Checkout
from ..process import run
from ..stream import Target
from .nodes import NODES, OBSERVED, START_TIMEOUT_S, Node
from .sides import assert_truly_reported, assert_unharmed

DEVICES = 30
PROJECT = f"tidegate-emqx-compose-{os.getpid()}"
IMAGE = f"{PROJECT}:latest"


@dataclass
class Project:
    files: list[str]
    nodes: list[str]
    instances: list[str]
    # The other services that use tidegate's image.
    helpers: list[str]
    preparation: str = "true"


PROJECTS = {
    "test_cluster": Project(
        ["compose.yaml", "compose.emqx.yaml"], ["broker-1", "broker-2", "broker-3"], ["lb-1", "lb-2", "lb-3"], ["secrets"]
    ),
    "deployment": Project(
        ["deploy/compose.yaml"], ["emqx", "emqx-2", "emqx-3"], ["tidegate"], ["entry"], "./scripts/gen-certs.sh --containers"
    ),
}


@pytest.fixture(params=PROJECTS)
def project(request, cluster, bed, tmp_path):
    project, checkout = PROJECTS[request.param], Checkout(tmp_path)
    services = {name: {"environment": OBSERVED} for name in project.nodes}
    services |= {name: {"image": IMAGE} for name in project.instances + project.helpers}
    (tmp_path / "isolated.yaml").write_text(json.dumps({"services": services, "networks": {"default": {"internal": True}}}))
    files = " ".join(f"-f {file}" for file in [*project.files, "isolated.yaml"])
    compose = f"MOSQUITTO_IMAGE=tidegate-test-mosquitto COMPOSE_PROJECT_NAME={PROJECT} $COMPOSE {files}"
    checkout.run(f'./scripts/build-image.sh --binary "$TIDEGATE" --tag {IMAGE} --no-sbom && {project.preparation}')
    try:
        checkout.run(f"{compose} up -d")
        yield project
    finally:
        checkout.run(f"{compose} logs --no-color >{bed.folder}/compose.log || true")
        checkout.run(f"{compose} down --volumes --timeout 0 && docker rmi {IMAGE}")


def containers(services):
    """Returns the address of each container."""
    labels = [f"--filter=label=com.docker.compose.project={PROJECT}", "--filter=label=com.docker.compose.service={}"]
    found = [each for service in services for each in docker("ps", "--quiet", labels[0], labels[1].format(service)).split()]
    return {each: network["IPAddress"] for each in found for network in networks_of(each).values()}


@pytest.mark.cluster
async def test_compose_file(project, new_fleet):
    """The nodes form a cluster, and neither `empty` nor the restart of an instance costs a session."""
    nodes, instances = [Node(*each) for each in containers(project.nodes).items()], containers(project.instances)
    first, *_, last = instances

    async def members(node):
        return (await node.ctl("cluster", "status")).partition("stopped_nodes")[0].count("emqx@")

    async def states(instance):
        (pool,) = json.loads(await run("docker", "exec", instance, "/tidegate", "pools", "--json"))["pools"]
        return [each["state"] for each in pool["endpoints"]]

    for node in nodes:
        await node.until_started()
        await eventually(lambda: members(node), lambda count: count == NODES, START_TIMEOUT_S)
    await asyncio.gather(*(node.until_started() for node in nodes))
    for instance in instances:
        await eventually(lambda: states(instance), lambda found: found == ["up"] * NODES, START_TIMEOUT_S)

    fleet = new_fleet([Target(host) for host in instances.values()], nodes[0].host)
    await fleet.join(DEVICES)
    await run("docker", "exec", first, "/tidegate", "empty", nodes[-1].host, "--timeout", "60s")
    await fleet.until_served()
    await run("docker", "restart", last)
    counts = await fleet.counts()
    print(counts, end=" ")
    assert_unharmed(counts)
    assert_truly_reported(counts, await fleet.presence())
    assert counts.reconnects >= DEVICES // 2
