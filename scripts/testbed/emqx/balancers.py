"""Three instances with the files of `init`, and three HAProxy. They run on loopback, at ports that no broker uses."""

import asyncio
import os
import signal
from collections.abc import Callable, Sequence

from ..acceptance.bed import HAPROXY_DEFAULTS, Bed, eventually, listens, start, until_up
from ..emqx_node import API_PORT
from ..guide.recipe import Recipe, with_settings
from ..haproxy import runtime_command
from ..instance import ADMIN_PORT, Json, binary
from ..process import Process, SetupError, run
from ..stream import Transport
from .nodes import Cluster, Node

PORT_OFFSET = 20000
PLAIN_PORT, TLS_PORT = Transport.TCP.value + PORT_OFFSET, Transport.TLS.value + PORT_OFFSET
# Two runs on one machine get different addresses.
NETWORK = f"127.{100 + os.getpid() // 256 % 100}.{os.getpid() % 256}"
GUIDE = "guide/5-emqx.md"
# Longer than the default of `drain.timeout`.
STOP_TIMEOUT_S = 90


async def stop(process: Process) -> None:
    process.send_signal(signal.SIGTERM)
    await eventually(lambda: process.exit_code is not None, within_s=STOP_TIMEOUT_S)


class InitTier:
    hosts = (f"{NETWORK}.1", f"{NETWORK}.2", f"{NETWORK}.3")

    def __init__(self, bed: Bed, nodes: Sequence[Node], broker_port: int = Transport.TCP.value) -> None:
        self.folder = bed.folder
        self.brokers = [f"{node.host}:{broker_port}" for node in nodes]
        bed.admin_port = ADMIN_PORT + PORT_OFFSET
        self.instances = [bed.instance(f"lb-{number}", host) for number, host in enumerate(self.hosts, 1)]
        for instance in self.instances:
            instance.token_file = bed.folder / "admin.token"

    async def init(self, for_emqx: bool = True) -> None:
        places = ("--brokers", ",".join(self.brokers), "--tier", ",".join(self.hosts), "--port-offset", str(PORT_OFFSET))
        await run(binary(), "init", str(self.folder), *["--emqx"] * for_emqx, *places)

    def edit(self, change: Callable[[str], str]) -> None:
        for instance in self.instances:
            instance.write_config(change(instance.config.read_text()))

    def turn_on_holds(self) -> None:
        """After a reload, it only applies to the clients that connect later."""
        self.edit(lambda text: 'goodbye.hold = "30s"\n' + text)

    def speak_websocket(self) -> None:
        self.edit(lambda text: text + 'transport = "ws"\n')

    async def follow_guide(self, heading: str) -> None:
        """Applies the settings of a section of guide 5 to the running instances."""
        self.edit(lambda text: with_settings(text, Recipe.read(GUIDE, heading).blocks("toml")[0]))
        await self.command("reload", "--all")

    async def turn_on_routing_probe(self, cluster: Cluster) -> None:
        await cluster.set_password("tidegate", (self.folder / "probe.password").read_text().strip())
        await self.follow_guide("Notice a split cluster")

    async def start(self) -> None:
        await asyncio.gather(*map(start, self.instances))

    def kill(self) -> None:
        for instance in self.instances:
            instance.kill()

    async def until_ready(self) -> None:
        for instance in self.instances:
            await eventually(lambda: instance.get("status"), lambda status: status["members"] == len(self.instances))
            await until_up(instance, len(self.brokers))

    async def until_no_hold(self) -> None:
        """A will that is held by mistake is only published when its hold ends."""
        for instance in self.instances:
            await eventually(lambda: instance.metric("held_wills"), lambda held: held == 0, within_s=60)

    async def command(self, *arguments: str) -> str:
        return await self.instances[0].command(*arguments)

    async def views(self, node: Node) -> list[Json]:
        """Returns what each instance knows of a node."""
        endpoints = [each for instance in self.instances for each in await instance.endpoints()]
        return [each for each in endpoints if each["address"].startswith(f"{node.host}:")]

    async def until_state(self, node: Node, state: str, within_s: float = 60) -> None:
        async def states() -> set[str]:
            return {view["state"] for view in await self.views(node)}

        await eventually(states, lambda found: found == {state}, within_s)


class HAProxies:
    """They count their own connections, and check each node with HAProxy's default timing: its status, or else its MQTT port."""

    hosts = (f"{NETWORK}.11", f"{NETWORK}.12", f"{NETWORK}.13")

    def __init__(self, bed: Bed, nodes: Sequence[Node], asks_api: bool = True) -> None:
        self._bed = bed
        check = f"check port {API_PORT}" if asks_api else "check"
        self._servers = ["option httpchk GET /api/v5/status"] if asks_api else []
        self._servers += [f"server {node.host} {node.host}:{Transport.TCP.value} {check}" for node in nodes]
        self._processes: dict[str, Process] = {}

    async def start(self) -> None:
        await asyncio.gather(*map(self._start, self.hosts))

    def kill(self) -> None:
        for process in self._processes.values():
            process.kill()

    async def restart(self, host: str) -> None:
        self._processes[host].kill()
        await self._start(host)

    async def empty(self, node: Node) -> None:
        await self._order(f"set server mqtt/{node.host} state drain")
        await self.close_clients(node)

    async def undrain(self, node: Node) -> None:
        await self._order(f"set server mqtt/{node.host} state ready")

    async def close_clients(self, node: Node) -> None:
        await self._order(f"shutdown sessions server mqtt/{node.host}")

    async def _order(self, line: str) -> None:
        for host in self.hosts:
            if error := await runtime_command(self._bed.folder / f"{host}.sock", line):
                raise SetupError(f"HAProxy at {host}: {error}")

    async def _start(self, host: str) -> None:
        process = ["global", "nbthread 1", "maxconn 1000", f"stats socket $folder/{host}.sock level admin"]
        proxy = ["listen mqtt", f"bind {host}:{PLAIN_PORT}", "balance leastconn", "option redispatch"]
        config = self._bed.write(f"haproxy-{host}.cfg", "\n".join([*process, HAPROXY_DEFAULTS, *proxy, *self._servers, ""]))
        self._processes[host] = self._bed.start(f"haproxy-{host}", "haproxy", "-db", "-f", str(config))
        await eventually(lambda: listens(host, PLAIN_PORT))
