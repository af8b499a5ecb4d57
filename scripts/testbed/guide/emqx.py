"""The lab of the EMQX page, which sets up a tier of its own. Each of the page's settings is applied under live devices, and has to take effect."""

import contextlib
import re
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from ..broker import Broker
from ..emqx_node import API_PORT, EmqxNode
from ..process import SETUP_TIMEOUT_S, SetupError, run, until
from ..stream import Target
from ..subscribers import Subscribers
from .lab import BROKERS, INSTANCES
from .pages import Section
from .recipe import Recipe, with_settings
from .shell import Shell

PAGE = "5-emqx.md"
NODES = BROKERS[:3]
DEVICES = 12
DEVICE_ADDRESS = "10.0.1.1"
API_KEY = "made-in-the-dashboard:secret"


class EmqxLab:
    def __init__(self, folder: Path, shell: Shell) -> None:
        self._folder, self._shell = folder, shell
        self._cluster = Broker(NODES, folder)
        self._nodes = {host: EmqxNode(host, API_KEY, can_evacuate=True) for host in NODES}
        self._devices = Subscribers("meter", [Target(host, source=DEVICE_ADDRESS) for host in INSTANCES.values()])
        self.preparations: dict[str, Callable[[Section], Awaitable[None]]] = {
            "Write the files for EMQX": self._replace_first_tier,
            "Decide whether to hold wills": self._turn_holds_on,
            "Notice a split cluster": self._probe_routing,
            "Protect an external authentication backend": self._apply,
            "Keep the wills in an evacuation": self._evacuate,
            "Stay below the limits of EMQX": self._apply,
            "Let EMQX see the clients' addresses": self._change_listener,
            "An EMQX host dies": self._apply,
        }

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await run("ip", "address", "add", "10.0.0.1/16", "dev", "lo")
        try:
            await self._cluster.start()
            for host, node in self._nodes.items():
                await node.serve_api(socket.create_server((host, API_PORT)))
            async with self._devices.running():
                yield
                await self._expect("emptied devices use the new listener", lambda: self._announced() > len(INSTANCES))
                await self.devices_are_connected()
                await self._expect("no will was published", lambda: self._devices.wills == 0)
        finally:
            self._cluster.kill()

    async def devices_are_connected(self) -> None:
        await self._expect("all devices are connected", lambda: self._devices.absent() == 0)

    async def _replace_first_tier(self, section: Section) -> None:
        """A reader who types the pages in their order has the files of page 3."""
        init = Recipe.read("guide/3-tier.md", "Write the files").prompted()[0]
        await self._shell.output_of(init)
        await self._shell.output_of(section.blocks["sh"])

    async def _apply(self, section: Section) -> None:
        for name in INSTANCES:
            file = self._folder / "tier" / f"{name}.toml"
            file.write_text(with_settings(file.read_text(), section.blocks["toml"]))
        await self._shell.output_of("tidegate reload --all")

    async def _turn_holds_on(self, section: Section) -> None:
        (setting,) = Recipe.read(f"guide/{PAGE}", section.heading).quoted("goodbye.hold")
        # The page has only just started the instances.
        wait = f'until [ "$(tidegate members | grep -c " alive ")" = {len(INSTANCES)} ]; do sleep 0.2; done'
        await self._shell.output_of(f"timeout {SETUP_TIMEOUT_S} sh -c '{wait}'")
        for name in INSTANCES:
            file = self._folder / "tier" / f"{name}.toml"
            file.write_text(f"{setting}\n{file.read_text()}")
        await self._shell.output_of("tidegate reload --all")

    async def _probe_routing(self, section: Section) -> None:
        await self._devices.attach_application(Target(NODES[0]))
        await self._devices.join(DEVICES)
        await self._apply(section)

        def probes() -> set[str]:
            return {client_id for client_id in self._cluster.connects() if client_id.startswith("tidegate-probe-")}

        await self._expect("each instance probes each node", lambda: len(probes()) == len(INSTANCES) * len(NODES))

    async def _evacuate(self, section: Section) -> None:
        (self._folder / "tier" / "emqx.token").write_text(API_KEY + "\n")
        await self._apply(section)
        before, node = self._devices.connects, self._nodes[NODES[-1]]
        node.is_evacuating = True
        await self._expect("the devices leave an evacuated node", lambda: self._devices.connects > before)
        node.is_evacuating = False

    async def _change_listener(self, section: Section) -> None:
        (port,) = re.findall(r'bind = "0\.0\.0\.0:(\d+)"', section.blocks["text"])
        for host, node in self._nodes.items():
            await node.serve_mqtt(socket.create_server((host, int(port))), expects_proxy_header=True)
        await self._apply(section)
        await self._devices.join(len(INSTANCES))
        await self._expect("new devices use the new listener", lambda: self._announced() >= len(INSTANCES))

    def _announced(self) -> int:
        """Counts the connections whose PROXY header had the address of the devices."""
        return sum(node.sources.count(DEVICE_ADDRESS) for node in self._nodes.values())

    @staticmethod
    async def _expect(what: str, condition: Callable[[], bool]) -> None:
        if not await until(condition, SETUP_TIMEOUT_S):
            raise SetupError(f"{PAGE}: it is not true that {what}")
