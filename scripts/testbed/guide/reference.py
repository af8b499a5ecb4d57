"""The recipes of the reference that move clients. Commands and settings come from the page; each function does what its prose asks for.

Each function returns a broker of the cluster on which the devices have to end.
"""

import re
import shlex
import socket
import textwrap
from pathlib import Path

from ..emqx_node import API_PORT, EmqxNode
from ..process import SetupError
from .dns import NEW_CLUSTER
from .emqx import API_KEY, NODES
from .recipe import Recipe
from .shell import PageError, Shell
from .two_ports import DEVICES, TwoPortLab, addresses, expect

EVERYDAY = "guide/7-everyday-tasks.md"


async def play(name: str, folder: Path, shell: Shell) -> None:
    async with TwoPortLab(folder, shell).running() as lab:
        await lab.check_the_end(await RECIPES[name](lab))
    print(f"{name}: {DEVICES} devices are in after {lab.devices.connects - DEVICES} moves; no override, job or problem is left")


async def upgrade_nodes(lab: TwoPortLab) -> str:
    *for_each_node, at_the_end = Recipe.read("emqx.md", "Upgrade EMQX nodes").blocks("sh")
    for host, node in (await _start_emqx(lab)).items():
        for command in "".join(for_each_node).replace(NODES[0], host).splitlines():
            if command.startswith("emqx "):
                await _emqx_ctl(lab, host, node, command)
            else:
                await lab.type(command)
            if command.endswith("# repeat until the node is up"):
                await _until_up(lab, host)
    await lab.type(*at_the_end.splitlines())
    await _until_level(lab)
    return NODES[0]


async def take_out_of_service(lab: TwoPortLab) -> str:
    """The reference links to these two tasks of the guide, whose own lab has one port."""
    empty, drains, undrain = Recipe.read(EVERYDAY, "Take a broker out of service").prompted()
    await _start_emqx(lab)
    await lab.type(empty)
    await lab.until_on(NODES[1:])
    await lab.type(drains)
    await lab.type(undrain)
    await _rebalance(lab)
    await _until_level(lab)
    return NODES[0]


async def run_hook(lab: TwoPortLab) -> str:
    """The script of the `preStop` hook, without Kubernetes. Its drain has to end by itself."""
    recipe = Recipe.read("kubernetes.md", "Graceful shutdown of brokers")
    (script,) = re.findall(r"(?s)- \|\n(.*?)\n *volumes:", recipe.blocks("yaml")[0])
    script = textwrap.dedent(script).replace("/tidegate/*", "tier/admin.token")
    # Outside of a pod, the first process is not the broker.
    script = re.sub(r"> */proc/\S+", ">&2", script)
    await _start_emqx(lab)
    await lab.type(f"no_proxy='*' POD_IP={NODES[0]} sh -c {shlex.quote(script)}")
    await lab.until_on(NODES[1:])
    await lab.until_ready()
    await lab.type(recipe.quoted("tidegate level")[0])
    await _until_level(lab)
    return NODES[0]


async def migrate(lab: TwoPortLab) -> str:
    (example,) = Recipe.read("clusters.md", "Several clusters").blocks("toml")
    recipe = Recipe.read("clusters.md", "Migrate to another cluster")
    reload = recipe.quoted("tidegate reload")[0]
    _, old_pool, new_pool = example.split("\n\n")
    old_cluster = await lab.start_cluster(NODES)
    await lab.start_cluster(NEW_CLUSTER)
    await lab.start_tier(old_pool)
    # Step 4 leaves the further percentages to the reader, who also goes back once.
    for percent in (*recipe.quoted("percent = "), "percent = 50", "percent = 10", "percent = 100"):
        lab.configure(re.sub(r"percent = \d+", percent, example))
        await lab.type(reload)
        await lab.until_ready()
        await lab.type(*"".join(recipe.blocks("sh")).splitlines())
        await expect(
            f"all devices follow {percent}",
            lambda: lab.query("level --rules --dry-run"),
            lambda plans: not any(plan["connections"] for plan in plans),
        )
        await lab.until_settled()
    await lab.until_on(NEW_CLUSTER)
    lab.configure(re.sub(r"fallback = .*\n", "", new_pool))
    await lab.type(reload)
    old_cluster.kill()
    return NEW_CLUSTER[0]


async def fail_over_to_standby(lab: TwoPortLab) -> str:
    (example,) = Recipe.read("clusters.md", "Several clusters").blocks("toml")
    await lab.start_cluster(NODES)
    cluster = await lab.start_cluster(NEW_CLUSTER)
    await lab.start_tier(re.sub(r"percent = \d+", "percent = 100", example))
    cluster.kill()
    await lab.until_on(NODES)
    await cluster.start()
    await lab.until_on(NEW_CLUSTER)
    return NEW_CLUSTER[0]


async def fail_over_to_backup(lab: TwoPortLab) -> str:
    (example,) = Recipe.read("failover.md", "Backup brokers").blocks("toml")
    backups = re.findall(r'address = "([\d.]+):', example)
    cluster = await lab.start_cluster(NODES)
    await lab.start_cluster(backups)
    await lab.start_tier(example)
    cluster.kill()
    await lab.until_on(backups)
    await cluster.start()
    await _rebalance(lab)
    await lab.until_on(NODES)
    return NODES[0]


async def rebalance_instances(lab: TwoPortLab) -> str:
    await _start_emqx(lab)
    await lab.type("kill %?lb-3; wait %?lb-3")
    await lab.type(Recipe.read(EVERYDAY, "Restart an instance").prompted()[0])
    await lab.until_ready()
    await lab.until_settled()
    await lab.type(Recipe.read("operations.md", "Rebalance the instances").quoted("tidegate level")[0])
    # Without the built-in DNS failover, the page does not promise an even result.
    await expect("each instance has devices", lambda: lab.ask_all("clients"), lambda answers: all(each["clients"] for each in answers))
    return NODES[0]


# The longest come first, so that a parallel run does not end with them.
RECIPES = {
    "standby": fail_over_to_standby,
    "hook": run_hook,
    "node-upgrade": upgrade_nodes,
    "instances": rebalance_instances,
    "migration": migrate,
    "backup": fail_over_to_backup,
    "out-of-service": take_out_of_service,
}


async def _start_emqx(lab: TwoPortLab) -> dict[str, EmqxNode]:
    await lab.start_cluster(NODES)
    nodes = {host: EmqxNode(host, API_KEY, can_evacuate=True) for host in NODES}
    for host, node in nodes.items():
        await node.serve_api(socket.create_server((host, API_PORT)))
    await lab.start_tier()
    return nodes


async def _emqx_ctl(lab: TwoPortLab, host: str, node: EmqxNode, command: str) -> None:
    """Stands in for EMQX's command line."""
    match shlex.split(command, comments=True)[1:]:
        case ["ctl", "rebalance", "start", "--evacuation", *_]:
            if left := set(await lab.clients()) & set(addresses([host])):
                raise PageError(f"the evacuation would publish the wills of the clients on {left}")
            node.is_evacuating = True
        case ["ctl", "rebalance", "node-status"]:
            await lab.until_on([other for other in NODES if other != host])
        case ["ctl", "rebalance", "stop"]:
            node.is_evacuating = False
        case _:
            raise SetupError(f"the lab's EMQX does not know: {command}")


async def _until_up(lab: TwoPortLab, host: str) -> None:
    async def others() -> list[tuple[str, str]]:
        return [(address, seen) for address, seen in await lab.states() if address in addresses([host]) and seen != "up"]

    await expect(f"{host} is up on all its ports", others, lambda found: not found)


async def _rebalance(lab: TwoPortLab) -> None:
    await lab.until_ready()
    await lab.type(*Recipe.read(EVERYDAY, "Rebalance the brokers").prompted())


async def _until_level(lab: TwoPortLab) -> None:
    """The exact counts depend on the machine's load."""
    await expect("each port of each node has devices", lab.clients, lambda clients: set(clients) == set(addresses(NODES)))
