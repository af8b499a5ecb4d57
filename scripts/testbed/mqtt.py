"""The packets of MQTT 3.1.1 that clients need, written from the specification. No I/O."""

import enum
from dataclasses import dataclass

PINGREQ = b"\xc0\x00"
DISCONNECT = b"\xe0\x00"


class PacketType(enum.IntEnum):
    CONNECT = 1
    CONNACK = 2
    PUBLISH = 3
    PUBACK = 4
    SUBSCRIBE = 8
    SUBACK = 9


@dataclass(frozen=True)
class Message:
    topic: str
    payload: bytes
    qos: int = 0
    retain: bool = False


def connect(client_id: str, keep_alive_s: int, will: Message | None) -> bytes:
    """A CONNECT with a clean session (§3.1)."""
    flags, payload = 0x02, _field(client_id.encode())
    if will:
        flags |= 0x04 | will.qos << 3 | will.retain << 5
        payload += _field(will.topic.encode()) + _field(will.payload)
    return _packet(PacketType.CONNECT, 0, _field(b"MQTT") + bytes([4, flags]) + keep_alive_s.to_bytes(2) + payload)


def publish(message: Message, packet_id: int) -> bytes:
    """A PUBLISH (§3.3). With QoS 0 it has no packet id."""
    body = _field(message.topic.encode()) + (packet_id.to_bytes(2) if message.qos else b"") + message.payload
    return _packet(PacketType.PUBLISH, message.qos << 1 | message.retain, body)


def parse_publish(flags: int, body: bytes) -> tuple[Message, int]:
    """Returns the message and its packet id, which is 0 with QoS 0."""
    qos = flags >> 1 & 3
    topic_end = 2 + int.from_bytes(body[:2])
    id_end = topic_end + (2 if qos else 0)
    return Message(body[2:topic_end].decode(), body[id_end:], qos, bool(flags & 1)), int.from_bytes(body[topic_end:id_end])


def puback(packet_id: int) -> bytes:
    return _packet(PacketType.PUBACK, 0, packet_id.to_bytes(2))


def subscribe(topic_filter: str, qos: int, packet_id: int) -> bytes:
    return _packet(PacketType.SUBSCRIBE, 2, packet_id.to_bytes(2) + _field(topic_filter.encode()) + bytes([qos]))


def _field(data: bytes) -> bytes:
    return len(data).to_bytes(2) + data


def _packet(kind: PacketType, flags: int, body: bytes) -> bytes:
    header, length = bytearray([kind << 4 | flags]), len(body)
    while length > 127:
        header.append(length & 127 | 128)
        length >>= 7
    header.append(length)
    return bytes(header) + body
