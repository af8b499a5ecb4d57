"""The README's uses on a host, and the commands that `tidegate init` prints, with mosquitto and its clients.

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

from ..emqx_node import API_PORT, EmqxNode
from ..guide import shell as bash
from ..instance import binary
from ..process import run
from .bed import DNS, REPOSITORY, Bed, eventually, listens

COMMANDS_MAX = 6
# Beside 1883 and the API. A broker on the same host has them on all addresses.
PORTS_OF_EMQX = (8883, 8083, 8084)
PORT_OF_PROMETHEUS = 9090
# The headings of the recipes.
TRIAL, IMPORT, DISCOVERY = "High availability with DNS round-robin", "Come from HAProxy or NGINX", "Brokers discovered by DNS"
HAPROXY_CFG = """\
listen mqtt
    mode tcp
    bind *:1883
    balance leastconn
    server broker 127.0.0.1:1883 check
"""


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
        # The lines that commands and background jobs have printed.
        self.screen: list[str] = []

    def adapted(self, text: str) -> str:
        """Returns a command or a configuration with the edits that the README asks for if the broker is not EMQX."""
        if self._has_emqx:
            return text
        assert 'delete the line marked "for EMQX"' in section(DISCOVERY)
        return re.sub(r".* # for EMQX: .*\n", "", text).replace(" --emqx", "")

    async def _run(self, command: str) -> tuple[int, list[str]]:
        status, lines = await self._shell.run(command)
        self.screen += lines
        return status, lines

    async def type(self, command: str) -> str:
        status, lines = await self._run(command)
        assert status == 0, (command, lines)
        return "\n".join(lines)

    async def until(self, command: str, *patterns: str) -> None:
        def matches(result: tuple[int, list[str]]) -> bool:
            return result[0] == 0 and all(re.search(pattern, "\n".join(result[1])) for pattern in patterns)

        await eventually(lambda: self._run(command), matches)

    async def see_published(self, message: str) -> None:
        """Publishes on the topic of the will, until the recipe's subscriber prints the message."""
        await eventually(lambda: self._run(f"mosquitto_pub -t sensor/will -m '{message}'"), lambda _: message in self.screen)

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


async def watch_a_will(reader: Reader, init: str, holds: bool = True) -> None:
    """Plays the first recipe with the files that this command writes. Without `holds`, it leaves out the line that turns them on."""
    (first, *start), (*clients, stop, wait, why), (proof, crash, pause, why_again, end) = steps_of(TRIAL)
    start = [command for command in start if holds or "goodbye.hold" not in command]
    wills_at_stop = 0 if holds else 1
    for command in (init, *(command.replace(first.split()[2], init.split()[2]) for command in start)):
        await reader.type(reader.adapted(command))
    await reader.until("tidegate members", r"(?s)( alive .*){3}")
    for command in clients:
        await reader.type(command)
    await reader.until("tidegate clients --wide", r"sensor .* lb-1 ")
    await reader.see_published("before the stop")

    await reader.type(stop)
    await reader.type(wait)

    await reader.until("tidegate clients --wide", r"sensor .* lb-2 ")
    await reader.until(why, "lb-2")
    # The instance has exited, so a will would have come before this message.
    await reader.see_published("after the stop")
    assert reader.screen.count("offline") == wills_at_stop
    assert ('will="held"' in await reader.type(proof)) == holds

    await reader.type(crash)
    await reader.type(pause)

    await reader.until("tidegate clients --wide", r"sensor .* lb-3 ")
    await reader.until(why_again, "lb-3")
    await reader.see_published("after the crash")
    assert reader.screen.count("offline") == wills_at_stop + 1
    await reader.stop_all(end)
    reader.screen.clear()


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


async def test_the_recipes_of_the_readme_work_in_a_row_and_show_a_will_only_after_a_crash(bed: Bed, reader: Reader) -> None:
    bed.write("haproxy.cfg", HAPROXY_CFG)
    ((on_loopback, on_three_hosts),) = steps_of(IMPORT)

    await watch_a_will(reader, steps_of(TRIAL)[0][0])
    await watch_a_will(reader, on_loopback)
    await reader.type(reader.adapted(on_three_hosts))
    await serve_tls_by_dns(bed, reader, "tidegate.internal")


async def test_without_its_hold_the_first_recipe_shows_a_will_after_the_stop_too(reader: Reader) -> None:
    await watch_a_will(reader, steps_of(TRIAL)[0][0], holds=False)


async def test_the_configuration_of_the_readme_works_by_itself_on_one_host(bed: Bed, reader: Reader) -> None:
    await serve_tls_by_dns(bed, reader, "localhost")


def test_the_examples_of_the_readme_keep_clients_off_an_emqx_that_starts() -> None:
    """Only the HTTP check does: a starting node answers an MQTT check before it can check logins."""
    (configuration,) = blocks(DISCOVERY, "toml")
    assert tomllib.loads(configuration)["pools"]["brokers"]["health"]["probe"] == "http"
    for heading in (TRIAL, IMPORT):
        assert all("--emqx" in command.split() for command in steps_of(heading)[0] if command.startswith("tidegate init"))
        assert "With another broker, leave out `--emqx`." in section(heading)


def test_the_import_of_the_readme_is_the_one_that_the_test_of_the_guide_runs() -> None:
    ((_, command),) = steps_of(IMPORT)
    assert f"\n$ {command}\n" in (REPOSITORY / "docs/guide/4-haproxy-and-nginx.md").read_text()


async def test_one_instance_leaves_its_port_to_a_broker_on_the_same_host(bed, shell):
    steps = await to_end(shell("tidegate init 'my files' --brokers localhost:1883"))
    assert "1884/tcp" in steps

    await play(shell, commands(steps))

    await run("mosquitto_pub", "-p", "1884", "-q", "1", "-t", "test", "-m", "plain")
    strict = ssl.create_default_context(cafile=bed.folder / "my files/ca.crt")
    strict.verify_flags |= ssl.VERIFY_X509_STRICT
    _, writer = await asyncio.open_connection("127.0.0.1", 8883, ssl=strict, server_hostname="localhost")
    writer.close()
