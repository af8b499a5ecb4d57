"""A TCP relay between a device and the servers. It changes no byte, and records the beginning of each connection.

So all libraries are observed in the same way. A device also keeps one address for the server while its connections go to several.
"""

import asyncio
import contextlib
import ipaddress
import itertools
from collections.abc import Sequence
from dataclasses import dataclass, field

from .hello import Choice, Offer, read_choice, read_offer
from .pki import SERVER_ADDRESS

# Enough for the hellos, and for the type of the message after them.
RECORDED_BYTES = 4096

Address = tuple[str, int]

_sources = (str(ipaddress.ip_address("127.64.0.0") + number) for number in itertools.count(1))


@dataclass
class Recording:
    server: Address
    # The address that the server sees. No other connection has it, so it finds the line in a log.
    source: str
    sent: bytearray = field(default_factory=bytearray)
    received: bytearray = field(default_factory=bytearray)

    @property
    def offer(self) -> Offer | None:
        return read_offer(bytes(self.sent))

    @property
    def choice(self) -> Choice | None:
        return read_choice(bytes(self.received))


class Tap:
    def __init__(self) -> None:
        self.port = 0
        self.recordings: list[Recording] = []
        self._route: list[Address] = []
        self._relays: set[asyncio.Task[None]] = set()

    async def start(self) -> None:
        server = await asyncio.start_server(self._accept, SERVER_ADDRESS, 0)
        self.port = server.sockets[0].getsockname()[1]

    def begin(self, route: Sequence[Address]) -> None:
        """Sends the next connections to these servers, one to each. Further ones go to the last server."""
        self._route, self.recordings = list(route), []

    async def end(self, patience_s: float) -> None:
        """Waits until the servers have closed their connections, and cuts the rest."""
        if self._relays:
            await asyncio.wait(self._relays, timeout=patience_s)
        for relay in self._relays:
            relay.cancel()

    def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        server = self._route[min(len(self.recordings), len(self._route) - 1)]
        self.recordings.append(Recording(server, next(_sources)))
        relay = asyncio.create_task(_relay(reader, writer, self.recordings[-1]))
        self._relays.add(relay)
        relay.add_done_callback(self._relays.discard)


async def _relay(from_device: asyncio.StreamReader, to_device: asyncio.StreamWriter, recording: Recording) -> None:
    with contextlib.closing(to_device):
        from_server, to_server = await asyncio.open_connection(*recording.server, local_addr=(recording.source, 0))
        with contextlib.closing(to_server):
            await asyncio.gather(_copy(from_device, to_server, recording.sent), _copy(from_server, to_device, recording.received))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, recorded: bytearray) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(65536):
            recorded += data[: RECORDED_BYTES - len(recorded)]
            if not writer.is_closing():
                writer.write(data)
    with contextlib.suppress(OSError):
        writer.write_eof()
