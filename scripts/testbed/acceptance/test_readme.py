"""The README's way from the binary to a tier with TLS, and the commands that `tidegate init` prints, with mosquitto and its clients."""

import asyncio
import os
import re
import ssl

import pytest

from ..instance import binary
from ..process import run
from .bed import REPOSITORY, eventually

COMMANDS_MAX = 6


@pytest.fixture
async def shell(bed, has_namespace):
    """Starts a line in the test's folder, as typed. mosquitto is at localhost:1883."""
    if not has_namespace:
        pytest.skip("the README's ports need a network namespace")
    await bed.mosquitto("127.0.0.1")
    (bed.folder / "bin").mkdir()
    (bed.folder / "bin/tidegate").symlink_to(os.path.realpath(binary()))
    started = []

    def start(line):
        path = f"PATH={bed.folder}/bin:{os.environ['PATH']}"
        script = f"exec stdbuf -oL {line.removesuffix('&')}"
        started.append(bed.start(f"command-{len(started)}", "env", f"--chdir={bed.folder}", path, "bash", "-c", script))
        return started[-1]

    return start


async def to_end(process):
    await process.ended()
    assert process.exit_code == 0, process.output()
    return process.output()


async def play(shell, lines):
    """Runs commands of which the last one subscribes, and sends it a message with the same options."""
    outputs = []
    for line in lines[:-1]:
        process = shell(line)
        if line.endswith("&"):
            await eventually(process.output, lambda output: " started instance" in output)
        else:
            outputs.append(await to_end(process))
    subscriber = shell(lines[-1])
    await eventually(subscriber.output, lambda output: "received SUBACK" in output)
    await to_end(shell(lines[-1].replace("mosquitto_sub", "mosquitto_pub") + " -m hello"))
    await eventually(subscriber.output, lambda output: "\nhello\n" in output)
    return outputs


def commands(text):
    return re.findall(r"(?m)^ *((?:tidegate run|mosquitto_sub) .*)$", text)


async def test_the_readme_leads_to_three_instances_with_tls_and_a_client(bed, shell):
    section = (REPOSITORY / "README.md").read_text().split("\n### High availability with DNS round-robin\n")[1]
    block = section.split("```sh\n")[1].split("```")[0]
    lines = block.splitlines()
    assert len(lines) <= COMMANDS_MAX
    assert not re.search(r"&&|;|\|", block), "one command a line"

    steps, *_ = await play(shell, lines)

    assert commands(steps) == commands(block)
    url, token = re.search(r"TIDEGATE_ADMIN=(\S+) TIDEGATE_TOKEN_FILE=(\S+)", steps).groups()
    tidegate = [binary(), "--admin", url, "--token-file", token]
    await eventually(lambda: run(*tidegate, "members"), lambda table: table.count(" alive ") == 3)
    assert " mqtts " in await run(*tidegate, "clients", "--wide")


async def test_one_instance_leaves_its_port_to_a_broker_on_the_same_host(bed, shell):
    steps = await to_end(shell("tidegate init 'my files' --brokers localhost:1883"))
    assert "1884/tcp" in steps

    await play(shell, commands(steps))

    await run("mosquitto_pub", "-p", "1884", "-q", "1", "-t", "test", "-m", "plain")
    strict = ssl.create_default_context(cafile=bed.folder / "my files/ca.crt")
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    _, writer = await asyncio.open_connection("127.0.0.1", 8883, ssl=strict, server_hostname="localhost")
    writer.close()
