"""One MQTT connection of a client: framing, acknowledgements and pings. Reconnecting is left to its owner."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Self

from . import mqtt
from .mqtt import Message, PacketType

MQTT_PORT = 1883


class Connection:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._packet_id = 0
        self._awaited: dict[int, Callable[[], None]] = {}
        self._ping_timer: asyncio.TimerHandle | None = None

    @classmethod
    async def open(cls, host: str, client_id: str, keep_alive_s: int = 0, will: Message | None = None) -> Self:
        """Returns once a broker has accepted the client. Raises OSError if none does."""
        connection = cls(*await asyncio.open_connection(host, MQTT_PORT))
        try:
            connection._send(mqtt.connect(client_id, keep_alive_s, will))
            kind, _, body = await connection._receive()
            if kind != PacketType.CONNACK or body[1] != 0:
                raise ConnectionError(f"refused: packet type {kind}, {body.hex()}")
        except BaseException:
            connection.close()
            raise
        if keep_alive_s:
            connection._ping_after(0.9 * keep_alive_s)
        return connection

    def publish(self, message: Message, on_ack: Callable[[], None] | None = None) -> None:
        self._send(mqtt.publish(message, self._next_id(on_ack)))

    def subscribe(self, topic_filter: str, qos: int, on_ack: Callable[[], None] | None = None) -> None:
        self._send(mqtt.subscribe(topic_filter, qos, self._next_id(on_ack)))

    async def messages(self) -> AsyncIterator[Message]:
        """Yields what the broker publishes, until the connection ends. Acknowledgements only arrive while this is iterated."""
        while True:
            try:
                kind, flags, body = await self._receive()
            except OSError:
                return
            if kind == PacketType.PUBLISH:
                message, packet_id = mqtt.parse_publish(flags, body)
                if message.qos:
                    self._send(mqtt.puback(packet_id))
                yield message
            elif kind in (PacketType.PUBACK, PacketType.SUBACK) and (on_ack := self._awaited.pop(int.from_bytes(body[:2]), None)):
                on_ack()

    def disconnect(self) -> None:
        """Sends a DISCONNECT and leaves the close to the broker: closing with unread data would send a reset, which can overtake it."""
        self._send(mqtt.DISCONNECT)

    def close(self) -> None:
        if self._ping_timer:
            self._ping_timer.cancel()
        self._writer.transport.abort()

    def _ping_after(self, seconds: float) -> None:
        def ping() -> None:
            self._send(mqtt.PINGREQ)
            self._ping_after(seconds)

        self._ping_timer = asyncio.get_running_loop().call_later(seconds, ping)

    def _next_id(self, on_ack: Callable[[], None] | None) -> int:
        self._packet_id = self._packet_id % 65535 + 1
        if on_ack:
            self._awaited[self._packet_id] = on_ack
        return self._packet_id

    def _send(self, packet: bytes) -> None:
        if not self._writer.is_closing():
            self._writer.write(packet)

    async def _receive(self) -> tuple[int, int, bytes]:
        """Returns the type, the flags and the body of the next packet."""
        try:
            first, byte = await self._reader.readexactly(2)
            length, shift = byte & 127, 7
            while byte & 128:
                (byte,) = await self._reader.readexactly(1)
                length, shift = length | (byte & 127) << shift, shift + 7
            return first >> 4, first & 15, await self._reader.readexactly(length)
        except asyncio.IncompleteReadError as error:
            raise ConnectionError("end of the stream") from error
