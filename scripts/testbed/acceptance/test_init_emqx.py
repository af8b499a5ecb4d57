"""From `tidegate init --emqx` to a tier that notices a split, by uncommenting alone."""

import json
import re
import socket

from ..emqx_node import API_PORT, EmqxNode
from ..instance import binary
from ..process import run
from .bed import TIER, A, B, C, D, eventually, start
from .links import bridged


async def test_the_routing_probe_needs_only_its_lines_uncommented(bed):
    brokers = ",".join(f"{host}:1883" for host in (A, B, C))
    await run(binary(), "init", str(bed.folder), "--emqx", "--brokers", brokers, "--tier", ",".join(TIER))
    # The brokers know only the login that `init` has made.
    await run("mosquitto_passwd", "-c", "-b", str(bed.folder / "passwords"), "tidegate", bed.read("probe.password").strip())
    await bed.mosquitto(D)
    links = {}
    for host in (A, B, C):
        _, links[host] = await bridged(bed, host, D, settings=("allow_anonymous false", "password_file $folder/passwords"))
        node = EmqxNode(host, bed.read("emqx.token").strip())
        bed.cleanup.callback(node.stop)
        await node.serve_api(socket.create_server((host, API_PORT)))
    tier = [bed.instance(f"lb-{number}", host) for number, host in enumerate(TIER, 1)]
    for member in tier:
        await start(member)

    async def command(*arguments):
        return await tier[0].command(*arguments, "--token-file", str(bed.folder / "admin.token"))

    async def states():
        return [each["state"] for each in json.loads(await command("pools", "--json"))["pools"][0]["endpoints"]]

    await eventually(states, lambda found: found == ["up"] * 3)
    await eventually(lambda: command("members"), lambda table: table.count(" alive ") == 3)
    for member in tier:
        member.write_config(re.sub(r"^#(?=health\.)", "", member.config.read_text(), flags=re.MULTILINE))
    await command("reload", "--all")

    links[C].loss = 1
    print(await eventually(lambda: command("pools"), lambda table: f"does not exchange messages with {A}:1883 and {B}:1883" in table, 60))
    # The problem may come from an instance whose probe had its round sooner.
    await eventually(states, lambda found: found == ["up", "up", "degraded"], 60)
    links[C].loss = 0
    await eventually(states, lambda found: found == ["up"] * 3, 60)
