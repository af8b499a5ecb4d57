"""A cluster of brokers in this process, for both tiers. A client's password says which tier it came through."""

import asyncio
from collections import Counter

from .. import mqtt
from ..connection import read_packet
from ..mqtt import PacketType
from ..stream import Stream, Transport
from .script import BROKERS

HOSTS = [f"127.0.3.{number + 1}" for number in range(BROKERS + 1)]
ADDRESSES = [f"{host}:{Transport.TCP.value}" for host in HOSTS]
# The only broker of a second pool.
SPARE = BROKERS
WILL_FLAG = 0x04

# The tier and the client id.
Session = tuple[int, str]


class Brokers:
    def __init__(self) -> None:
        self._servers: dict[int, asyncio.Server] = {}
        self._sessions: dict[Session, tuple[int, Stream]] = {}
        self._wills: Counter[Session] = Counter()

    def is_running(self, broker: int) -> bool:
        return broker in self._servers

    async def start(self, broker: int) -> None:
        async def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            try:
                await self._serve(broker, Stream(reader, writer))
            except (OSError, asyncio.CancelledError):
                # Python 3.11 logs a handler that ends by its cancellation as an error.
                pass
            finally:
                writer.close()

        self._servers[broker] = await asyncio.start_server(accept, HOSTS[broker], Transport.TCP.value)

    def crash(self, broker: int) -> None:
        self._servers.pop(broker).close()
        for session, (own, stream) in list(self._sessions.items()):
            if own == broker:
                del self._sessions[session]
                stream.close()

    def seen(self, tier: int) -> dict[str, dict[str, int]]:
        """Returns the broker and the number of published wills of each client of a tier."""
        return {
            "sessions": {name: broker for (own, name), (broker, _) in self._sessions.items() if own == tier},
            "wills": {name: count for (own, name), count in self._wills.items() if own == tier},
        }

    async def _serve(self, broker: int, stream: Stream) -> None:
        kind, _, body = await read_packet(stream)
        version = mqtt.connect_version(body)
        start = body.index(b"device-")
        session = (int(body[-1:]), body[start : start + body[start - 1]].decode())
        has_will = body[3 + int.from_bytes(body[:2])] & WILL_FLAG
        if former := self._sessions.get(session):
            former[1].close()
        self._sessions[session] = (broker, stream)
        stream.write(mqtt.connack(version))
        try:
            while kind != PacketType.DISCONNECT:
                kind, flags, body = await read_packet(stream)
                if kind == PacketType.PINGREQ:
                    stream.write(mqtt.PINGRESP)
                elif kind == PacketType.PUBLISH:
                    stream.write(mqtt.acknowledgement(PacketType.PUBACK, mqtt.parse_publish(version, flags, body)[1]))
        finally:
            if self._sessions.get(session) == (broker, stream):
                del self._sessions[session]
                self._wills.update([session] if has_will and kind != PacketType.DISCONNECT else [])
