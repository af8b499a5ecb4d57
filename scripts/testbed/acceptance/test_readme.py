"""The README's tour and its recipes for one host, and the commands that `tidegate init` prints, with mosquitto and its clients.

containers/test_compose.py has the use with Docker Compose.
"""

import asyncio
import os
import re
import socket
import ssl
import tomllib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from ..certificates import Authority
from ..emqx_node import API_PORT, EmqxNode
from ..guide import shell as bash
from ..guide.pages import is_alike, sections
from ..guide.recipe import Recipe
from ..instance import binary
from ..process import run
from .bed import DNS, PROXY, REPOSITORY, Bed, eventually, listens
from .manual import BROKERS, INSTANCES
from .pebble import Pebble

COMMANDS_MAX = 6
# Beside 1883 and the API. A broker on the same host has them on all addresses.
PORTS_OF_EMQX = (8883, 8083, 8084)
PORT_OF_PROMETHEUS = 9090
# The headings of the tour, and of the recipes.
IMPORT, CERTIFICATE = "From haproxy.cfg to a tier in one command", "One certificate for the whole tier"
WHY, BAN = "Why is a device offline?", "Lock it out"
TRIAL, DISCOVERY = "High availability with DNS round-robin", "Brokers discovered by DNS"
GUIDE_FOR_IMPORTS = "guide/4-haproxy-and-nginx.md"
# The access rule in the guide's haproxy.cfg allows both.
DEVICE_ADDRESS, OPERATOR_ADDRESS = "10.0.1.7", "10.0.1.1"
# The broker notices the lost device after 1.5 keep-alives, and the instance ends the connection 30 s later.
KEEP_ALIVE_S, ENDED_WITHIN_S = 10, 90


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


def section(heading: str) -> str:
    return (REPOSITORY / "README.md").read_text().split(f"\n### {heading}\n")[1].split("\n##")[0]


def blocks(heading: str, language: str) -> list[str]:
    return re.findall(rf"(?s)```{language}\n(.*?)```", section(heading))


def steps_of(heading: str) -> list[list[str]]:
    """Returns the commands of each block. A loop is one command."""
    steps = [re.findall(r"(?m)^for (?s:.*?)^done.*|^.+", block) for block in blocks(heading, "sh")]
    assert all(len(block) <= COMMANDS_MAX for block in steps)
    assert not any(re.search(r"&&|;(?! do\n)|\|", step) for block in steps for step in block), "one command a line"
    return steps


class Reader:
    """Types into one bash. It waits for conditions, where a person would take a moment."""

    def __init__(self, shell: bash.Shell, has_emqx: bool) -> None:
        self._shell = shell
        self._has_emqx = has_emqx

    def adapted(self, text: str) -> str:
        """Returns a command or a configuration with the edits that the README asks for if the broker is not EMQX."""
        if self._has_emqx:
            return text
        assert 'delete the line marked "for EMQX"' in section(DISCOVERY)
        return re.sub(r".* # for EMQX: .*\n", "", text).replace(" --emqx", "")

    async def type(self, command: str) -> str:
        status, lines = await self._shell.run(command)
        assert status == 0, (command, lines)
        return "\n".join(lines)

    async def until(self, command: str, *patterns: str) -> None:
        def matches(result: tuple[int, list[str]]) -> bool:
            return result[0] == 0 and all(re.search(pattern, "\n".join(result[1])) for pattern in patterns)

        await eventually(lambda: self._shell.run(command), matches)

    async def see(self, heading: str, within_s: float = 0) -> None:
        """Types the commands of a section until they print what it shows."""
        for command in sections(section(heading))[0].commands:

            def matches(result: tuple[int, list[str]]) -> bool:
                return (result[0] != 0) == command.must_fail and is_alike(command.output, result[1])

            _, lines = await eventually(lambda: self._shell.run(command.text), matches, within_s)
            print(f"$ {command.text}", *lines, sep="\n")

    async def stop_all(self, command: str) -> None:
        await self.type(command)
        await self.until("echo running: $(jobs -r).", r"running: \.")


@pytest.fixture(params=["alone", "beside_emqx_and_prometheus"])
async def reader(bed: Bed, has_namespace: bool, request: pytest.FixtureRequest) -> AsyncIterator[Reader]:
    if not has_namespace:
        pytest.skip("the README's ports need a network namespace")
    has_emqx = request.param != "alone"
    if has_emqx:
        await bed.mosquitto("0.0.0.0", settings=tuple(f"listener {port} 0.0.0.0" for port in PORTS_OF_EMQX))
        bed.cleanup.enter_context(socket.create_server(("0.0.0.0", PORT_OF_PROMETHEUS)))
        node = EmqxNode("127.0.0.1", "key:secret")
        bed.cleanup.callback(node.stop)
        await node.serve_api(socket.create_server(("0.0.0.0", API_PORT)))
    else:
        await bed.mosquitto("127.0.0.1")
    own = ["--no-daemon", "--conf-file=/dev/null", f"--listen-address={DNS}", "--bind-interfaces", "--no-resolv", "--no-hosts"]
    bed.start("dnsmasq", "dnsmasq", *own, "--local=/internal/", "--host-record=tidegate.internal,127.0.0.1")
    await eventually(lambda: listens(DNS, 53))
    async with bash.shell(bed.folder, Path(os.path.realpath(binary())), bed.write("resolv.conf", f"nameserver {DNS}\n")) as shell:
        yield Reader(shell, has_emqx)


async def fail_over(reader: Reader) -> None:
    start, (pause, device, stop, wait, why, end) = steps_of(TRIAL)
    for command in start:
        await reader.type(reader.adapted(command))
    await reader.until("tidegate members", r"(?s)( alive .*){3}")
    await reader.type(pause)
    await reader.type(device)
    await reader.until(why, "sensor from .*, on lb-1")

    await reader.type(stop)
    await reader.type(wait)

    await reader.until(why, "sensor from .*, on lb-2")
    await reader.stop_all(end)


async def serve_tls_by_dns(bed: Bed, reader: Reader, name: str) -> None:
    def named(text: str) -> str:
        return text.replace("localhost", name)

    bed.write("tidegate.toml", reader.adapted(named(*blocks(DISCOVERY, "toml"))))
    ((*start, client, pools, stop),) = steps_of(DISCOVERY)
    for command in start:
        await reader.type(named(command))

    await reader.until(pools, r"127\.0\.0\.1:1883 .* up ")
    assert "received CONNACK (0)" in await reader.type(named(client))
    await reader.stop_all(stop)


@pytest.mark.long
@pytest.mark.timed
async def test_the_tour_of_the_readme_prints_what_it_shows(bed: Bed, ca: Authority, has_namespace: bool) -> None:
    if not has_namespace:
        pytest.skip("the README's addresses need a network namespace")
    await run("ip", "address", "add", "10.0.0.1/16", "dev", "lo")
    await run("ip", "route", "add", "local", INSTANCES[2], "dev", "lo", "src", OPERATOR_ADDRESS)
    await bed.mosquitto(*BROKERS)
    for host in BROKERS:
        node = EmqxNode(host, "key:secret")
        bed.cleanup.callback(node.stop)
        await node.serve_api(socket.create_server((host, API_PORT)))
    bed.write("hosts", "".join(f"{host} mqtt.example.com\n" for host in INSTANCES))
    await bed.dnsmasq("--local=/example.com/")
    pebble = await Pebble(bed, PROXY).start(f"{DNS}:5353")
    bed.write("server.pem", bed.read("listener.pem") + bed.read("listener.key")).chmod(0o600)
    bed.write("haproxy.cfg", Recipe.read(GUIDE_FOR_IMPORTS, "Write the files").blocks("text")[0])

    async with bash.shell(bed.folder, Path(os.path.realpath(binary())), bed.write("resolv.conf", f"nameserver {DNS}\n")) as shell:
        reader = Reader(shell, has_emqx=True)
        await reader.see(IMPORT)
        for command in Recipe.read(GUIDE_FOR_IMPORTS, "Start the instances").prompted():
            await reader.type(command)
        await reader.until("tidegate members", r"(?s)( alive .*){3}")

        turn_acme_on(bed, pebble)
        await reader.type("tidegate reload --all")
        await reader.see(CERTIFICATE, ENDED_WITHIN_S)

        await lose_a_device(bed, reader)
        await reader.see(WHY, ENDED_WITHIN_S)
        await reader.see(BAN)


def turn_acme_on(bed: Bed, pebble: Pebble) -> None:
    """Beside the README's lines, the instances need the test CA, and a port 80 of their own on the one host."""
    for_listener, table = blocks(CERTIFICATE, "text")[0].split("\n", 1)
    for number, host in enumerate(INSTANCES, 1):
        file = bed.folder / f"tier/lb-{number}.toml"
        text, count = re.subn(r"(?m)^cert = .*\nkey = .*", for_listener, file.read_text())
        assert count == 1, text
        file.write_text(f'{text}\n{table}bind = "{host}:80"\ndirectory = "{pebble.directory}"\nca_file = "{pebble.ca_file}"\n')


async def lose_a_device(bed: Bed, reader: Reader) -> None:
    options = f"-h {INSTANCES[1]} -A {DEVICE_ADDRESS} -V 5 -i meter-7 -k {KEEP_ALIVE_S} -t commands --will-topic status"
    bed.start("device", "mosquitto_sub", *options.split())
    await reader.until("tidegate clients", "meter-7")
    rules = f"type filter hook input priority 0; ip saddr {DEVICE_ADDRESS} drop; ip daddr {DEVICE_ADDRESS} drop;"
    await run("nft", f"table ip outage {{ chain input {{ {rules} }}; }}")


async def test_the_recipes_of_the_readme_work_in_a_row(bed: Bed, reader: Reader) -> None:
    await fail_over(reader)
    await serve_tls_by_dns(bed, reader, "tidegate.internal")


async def test_the_configuration_of_the_readme_works_by_itself_on_one_host(bed: Bed, reader: Reader) -> None:
    await serve_tls_by_dns(bed, reader, "localhost")


def test_the_examples_of_the_readme_keep_clients_off_an_emqx_that_starts() -> None:
    """Only the HTTP check does: a starting node answers an MQTT check before it can check logins."""
    (configuration,) = blocks(DISCOVERY, "toml")
    assert tomllib.loads(configuration)["pools"]["brokers"]["health"]["probe"] == "http"
    for heading in (TRIAL, IMPORT):
        assert re.search(r"tidegate init .* --emqx ", section(heading))
        assert "leave out `--emqx`." in section(heading)


async def test_one_instance_leaves_its_port_to_a_broker_on_the_same_host(bed, shell):
    steps = await to_end(shell("tidegate init 'my files' --brokers localhost:1883"))
    assert "1884/tcp" in steps

    await play(shell, commands(steps))

    await run("mosquitto_pub", "-p", "1884", "-q", "1", "-t", "test", "-m", "plain")
    strict = ssl.create_default_context(cafile=bed.folder / "my files/ca.crt")
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    _, writer = await asyncio.open_connection("127.0.0.1", 8883, ssl=strict, server_hostname="localhost")
    writer.close()
