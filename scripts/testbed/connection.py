"""One MQTT connection of a client: framing, acknowledgements and pings. Reconnecting is left to its owner."""

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Self

from . import mqtt
from .mqtt import Connect, Message, PacketType, Version
from .stream import Stream


class Refused(ConnectionError):
    """A CONNACK with an error."""


class Connection:
    def __init__(self, stream: Stream, version: Version) -> None:
        self.is_session_present = False
        self.has_received_disconnect = False
        self._stream, self._version = stream, version
        self._packet_id = 0
        self._awaited: dict[int, Callable[[], None]] = {}
        self._ping_timer: asyncio.TimerHandle | None = None

    @classmethod
    async def open(cls, stream: Stream, fields: Connect) -> Self:
        """Returns once a broker has accepted the client. Raises OSError if none does."""
        connection = cls(stream, fields.version)
        try:
            stream.write(mqtt.connect(fields))
            kind, _, body = await read_packet(stream)
            if kind != PacketType.CONNACK:
                raise ConnectionError(f"packet type {kind} instead of a CONNACK: {body.hex()}")
            if body[1] != 0:
                raise Refused(f"connack {body[1]:#x}")
        except BaseException:
            connection.close()
            raise
        connection.is_session_present = bool(body[0] & 1)
        if fields.keep_alive_s:
            connection._ping_after(min(0.9 * fields.keep_alive_s, fields.keep_alive_s - 1))
        return connection

    def publish(self, message: Message, on_ack: Callable[[], None] | None = None) -> None:
        self._stream.write(mqtt.publish(self._version, message, self._next_id(on_ack)))

    def subscribe(self, topic_filter: str, qos: int, on_ack: Callable[[], None] | None = None) -> None:
        self._stream.write(mqtt.subscribe(self._version, topic_filter, qos, self._next_id(on_ack)))

    async def messages(self) -> AsyncIterator[Message]:
        """Yields what the broker publishes, until the connection ends. Acknowledgements only arrive while this is iterated."""
        while True:
            try:
                kind, flags, body = await read_packet(self._stream)
            except OSError:
                return
            match kind:
                case PacketType.PUBLISH:
                    message, packet_id = mqtt.parse_publish(self._version, flags, body)
                    if message.qos:
                        self._stream.write(mqtt.acknowledgement(PacketType.PUBACK if message.qos == 1 else PacketType.PUBREC, packet_id))
                    yield message
                case PacketType.PUBREC:
                    self._stream.write(mqtt.acknowledgement(PacketType.PUBREL, int.from_bytes(body[:2])))
                case PacketType.PUBREL:
                    self._stream.write(mqtt.acknowledgement(PacketType.PUBCOMP, int.from_bytes(body[:2])))
                case PacketType.PUBACK | PacketType.PUBCOMP | PacketType.SUBACK:
                    if on_ack := self._awaited.pop(int.from_bytes(body[:2]), None):
                        on_ack()
                case PacketType.DISCONNECT:
                    self.has_received_disconnect = True
                    return

    def disconnect(self) -> None:
        """Sends a DISCONNECT and leaves the close to the broker: closing with unread data would send a reset, which can overtake it."""
        self._stream.write(mqtt.DISCONNECT)

    def close(self) -> None:
        if self._ping_timer:
            self._ping_timer.cancel()
        self._stream.close()

    def _ping_after(self, seconds: float) -> None:
        def ping() -> None:
            self._stream.write(mqtt.PINGREQ)
            self._ping_after(seconds)

        self._ping_timer = asyncio.get_running_loop().call_later(seconds, ping)

    def _next_id(self, on_ack: Callable[[], None] | None) -> int:
        self._packet_id = self._packet_id % 65535 + 1
        if on_ack:
            self._awaited[self._packet_id] = on_ack
        return self._packet_id


async def read_packet(stream: Stream) -> tuple[int, int, bytes]:
    """Returns the type, the flags and the body of the next packet. Raises OSError at the end of the stream."""
    first, byte = await stream.read(2)
    length, shift = byte & 127, 7
    while byte & 128:
        (byte,) = await stream.read(1)
        length, shift = length | (byte & 127) << shift, shift + 7
    return first >> 4, first & 15, await stream.read(length)
