"""A relay on loopback before a node's WebSocket port. It notes what the node was sent, and passes that on in batches.

A busy node reads in such batches, too. EMQX up to 5.9 drops the packets that it reads together with a close frame.
"""

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass, field

from .. import mqtt
from ..acceptance.bed import Bed
from ..emqx_node import API_PORT
from ..mqtt import Message, PacketType
from ..stream import BINARY_FRAME, CLOSE_FRAME, Transport
from .balancers import PORT_OFFSET
from .nodes import Node

TAPPED_PORT, TAPPED_API_PORT = Transport.WS.value + PORT_OFFSET, API_PORT + PORT_OFFSET
BATCH_S = 0.1


@dataclass
class Recording:
    """What one connection has sent to the node."""

    data: bytearray = field(default_factory=bytearray)
    has_ended: bool = False

    def is_mqtt(self) -> bool:
        """A health check sends no packet."""
        return any(self._packets())

    def ending(self) -> str:
        if any(kind == PacketType.DISCONNECT for kind, _, _ in self._packets()):
            return "DISCONNECT"
        return "close frame" if any(opcode == CLOSE_FRAME for opcode, _ in self._frames()) else "nothing"

    def messages(self) -> list[Message]:
        packets = list(self._packets())
        return [
            mqtt.parse_publish(mqtt.connect_version(packets[0][2]), flags, body)[0]
            for kind, flags, body in packets
            if kind == PacketType.PUBLISH
        ]

    def _packets(self) -> Iterator[tuple[int, int, bytes]]:
        data = b"".join(payload for opcode, payload in self._frames() if opcode <= BINARY_FRAME)
        while body := mqtt.first_body(data):
            yield data[0] >> 4, data[0] & 15, data[body]
            data = data[body.stop :]

    def _frames(self) -> Iterator[tuple[int, bytes]]:
        """Yields the opcode and the payload of each whole frame (RFC 6455, 5.2)."""
        data = bytes(self.data).partition(b"\r\n\r\n")[2]
        while len(data) >= 2:
            length = data[1] & 127
            mask = 2 + {126: 2, 127: 8}.get(length, 0)
            end = mask + 4 + (int.from_bytes(data[2:mask]) if length >= 126 else length)
            if end > len(data):
                return
            yield data[0] & 15, bytes(byte ^ data[mask + index % 4] for index, byte in enumerate(data[mask + 4 : end]))
            data = data[end:]


class Tap:
    def __init__(self, node: Node, host: str) -> None:
        # The node as the tier sees it.
        self.node = Node(node.container, host)
        self.recordings: list[Recording] = []
        self._target = node.host

    async def start(self, bed: Bed) -> None:
        for port, serve in ((TAPPED_PORT, self._serve_websocket), (TAPPED_API_PORT, self._serve_api)):
            bed.cleanup.callback((await asyncio.start_server(serve, self.node.host, port)).close)

    async def _serve_websocket(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.recordings.append(recording := Recording())
        await self._relay(reader, writer, Transport.WS.value, recording)
        recording.has_ended = True

    async def _serve_api(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await self._relay(reader, writer, API_PORT, None)

    async def _relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, port: int, recording: Recording | None) -> None:
        # The end of a scenario cancels it.
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(writer):
            node_reader, node_writer = await asyncio.open_connection(self._target, port)
            with contextlib.closing(node_writer):
                await asyncio.gather(_copy(reader, node_writer, recording), _copy(node_reader, writer, None))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, recording: Recording | None) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()
            if recording:
                recording.data += data
                await asyncio.sleep(BATCH_S)
    with contextlib.suppress(OSError):
        writer.write_eof()
