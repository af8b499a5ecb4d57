"""The lab of the page about HAProxy and NGINX, which sets up a tier of its own. No file of that tier is edited."""

import contextlib
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from ..broker import Broker
from ..certificates import Authority
from ..connection import Connection
from ..emqx_node import API_PORT, EmqxNode
from ..mqtt import Connect
from ..process import SETUP_TIMEOUT_S, SetupError, run, until
from ..stream import Target
from ..subscribers import Subscribers
from .emqx import API_KEY, DEVICE_ADDRESS, DEVICES, NODES
from .lab import INSTANCES
from .pages import MORE, Section
from .recipe import Recipe
from .shell import PageError, Shell

PAGE = "4-haproxy-and-nginx.md"
PARTS = ("haproxy", "nginx")
# Outside of the allowlist in both examples.
STRANGER_ADDRESS = "10.0.9.1"


class ImportLab:
    """For NGINX, the page's commands run with the example of the reference."""

    def __init__(self, folder: Path, shell: Shell, part: str) -> None:
        self._folder, self._shell, self._part = folder, shell, part
        self._cluster = Broker(NODES, folder)
        self._authority = Authority(folder, "company-ca")
        self._devices: Subscribers | None = None
        self._cleanup = contextlib.AsyncExitStack()
        self.preparations: dict[str, Callable[[Section], Awaitable[None]]] = {
            "Write the files": self._write_source,
            "Move the clients": self._connect_devices,
        }

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await run("ip", "address", "add", "10.0.0.1/16", "dev", "lo")
        # The page's single client runs on a host that the access rules allow.
        await run("ip", "route", "add", "local", INSTANCES["lb-1"], "dev", "lo", "src", DEVICE_ADDRESS)
        async with self._cleanup:
            self._cleanup.callback(self._cluster.kill)
            await self._cluster.start()
            for host in NODES:
                await EmqxNode(host, API_KEY).serve_api(socket.create_server((host, API_PORT)))
            yield

    async def devices_are_connected(self) -> None:
        if not await until(lambda: not self._devices or self._devices.absent() == 0, SETUP_TIMEOUT_S):
            raise SetupError(f"{PAGE}: not all devices are connected")

    async def _write_source(self, section: Section) -> None:
        await self._authority.create()
        await self._authority.issue("listener", ["subjectAltName=" + ",".join(f"IP:{host}" for host in INSTANCES.values())])
        (self._folder / "server.pem").touch(mode=0o600)
        (self._folder / "server.pem").write_text("".join((self._folder / name).read_text() for name in ("listener.pem", "listener.key")))
        if self._part == "haproxy":
            (self._folder / "haproxy.cfg").write_text(section.blocks["text"])
            return
        (self._folder / "nginx.conf").write_text(Recipe.read("nginx.md", "Example").blocks("text")[0])
        for command in section.commands:
            command.text, command.output = command.text.replace("haproxy.cfg", "nginx.conf"), [MORE]

    async def _connect_devices(self, _: Section) -> None:
        """Each listener of each instance serves devices, and refuses a stranger."""
        ways = [(host, port, tls) for host in INSTANCES.values() for port, tls in ((1883, None), (8883, self._authority.client()))]
        devices = Subscribers("meter", [Target(*way, source=DEVICE_ADDRESS) for way in ways])
        self._devices = await self._cleanup.enter_async_context(devices.running())
        await devices.attach_application(Target(NODES[0]))
        await devices.join(DEVICES)
        message = devices.publish()
        if not await until(lambda: devices.missed(message) == 0, SETUP_TIMEOUT_S):
            raise PageError("a message has not reached all devices")
        for way in ways:
            with contextlib.suppress(OSError):
                await Connection.open(await Target(*way, source=STRANGER_ADDRESS).open(), Connect("stranger"))
                raise PageError(f"{way[0]}:{way[1]} serves an address that the source refuses")
