"""The packets of MQTT 3.1, 3.1.1 and 5.0 that clients and a fake broker need, written from the specifications. No I/O."""

import enum
from dataclasses import dataclass

PINGREQ, PINGRESP = b"\xc0\x00", b"\xd0\x00"
DISCONNECT = b"\xe0\x00"
# Properties of MQTT 5.0 (§2.2.2.2).
SESSION_EXPIRY, WILL_DELAY, TOPIC_ALIAS = b"\x11", b"\x18", b"\x23"
KEPT_SESSION_S = 3600


class Version(enum.IntEnum):
    """The values are the protocol levels."""

    V3_1 = 3
    V3_1_1 = 4
    V5 = 5

    def __str__(self) -> str:
        return "MQTT " + self.name[1:].replace("_", ".")


class PacketType(enum.IntEnum):
    CONNECT = 1
    CONNACK = 2
    PUBLISH = 3
    PUBACK = 4
    PUBREC = 5
    PUBREL = 6
    PUBCOMP = 7
    SUBSCRIBE = 8
    SUBACK = 9
    PINGREQ = 12
    PINGRESP = 13
    DISCONNECT = 14


@dataclass(frozen=True)
class Message:
    topic: str
    payload: bytes
    qos: int = 0
    retain: bool = False


@dataclass(frozen=True)
class Connect:
    client_id: str
    version: Version = Version.V3_1_1
    keep_alive_s: int = 0
    keeps_session: bool = False
    will: Message | None = None
    # Only MQTT 5.0 has it.
    will_delay_s: int = 0
    password: str | None = None
    # Only sent with a password.
    user: str = "device"


def connect(fields: Connect) -> bytes:
    """A CONNECT (§3.1)."""
    version, will = fields.version, fields.will
    flags, payload = 0 if fields.keeps_session else 0x02, _field(fields.client_id.encode())
    if will:
        flags |= 0x04 | will.qos << 3 | will.retain << 5
        payload += _properties(version, WILL_DELAY + fields.will_delay_s.to_bytes(4) if fields.will_delay_s else b"")
        payload += _field(will.topic.encode()) + _field(will.payload)
    if fields.password is not None:
        flags |= 0xC0
        payload += _field(fields.user.encode()) + _field(fields.password.encode())
    header = _field(b"MQIsdp" if version == Version.V3_1 else b"MQTT") + bytes([version, flags]) + fields.keep_alive_s.to_bytes(2)
    header += _properties(version, SESSION_EXPIRY + KEPT_SESSION_S.to_bytes(4) if fields.keeps_session else b"")
    return packet(PacketType.CONNECT, 0, header + payload)


def connect_version(body: bytes) -> Version:
    """Returns the version of a CONNECT, which follows the protocol name."""
    return Version(body[2 + int.from_bytes(body[:2])])


def with_longest_keep_alive(body: bytes) -> bytes:
    """Changes the keep-alive of a CONNECT, which follows its version and its flags."""
    start = 4 + int.from_bytes(body[:2])
    return body[:start] + b"\xff\xff" + body[start + 2 :]


def first_body(data: bytes) -> slice | None:
    """Returns where the body of the first packet is, if all of it is there."""
    length = 0
    for index, byte in enumerate(data[1:5]):
        length |= (byte & 127) << 7 * index
        if byte < 128:
            return slice(index + 2, index + 2 + length) if index + 2 + length <= len(data) else None
    return None


def connack(version: Version, code: int = 0) -> bytes:
    return packet(PacketType.CONNACK, 0, bytes([0, code]) + _properties(version))


def publish(version: Version, message: Message, packet_id: int, properties: bytes = b"") -> bytes:
    """A PUBLISH (§3.3). With QoS 0 it has no packet id."""
    body = _field(message.topic.encode()) + (packet_id.to_bytes(2) if message.qos else b"") + _properties(version, properties)
    return packet(PacketType.PUBLISH, message.qos << 1 | message.retain, body + message.payload)


def parse_publish(version: Version, flags: int, body: bytes) -> tuple[Message, int]:
    """Returns the message and its packet id, which is 0 with QoS 0. Properties have to be shorter than 128 bytes."""
    qos = flags >> 1 & 3
    topic_end = 2 + int.from_bytes(body[:2])
    id_end = topic_end + (2 if qos else 0)
    payload = body[id_end + 1 + body[id_end] :] if version == Version.V5 else body[id_end:]
    return Message(body[2:topic_end].decode(), payload, qos, bool(flags & 1)), int.from_bytes(body[topic_end:id_end])


def acknowledgement(kind: PacketType, packet_id: int) -> bytes:
    """A PUBACK, PUBREC, PUBREL or PUBCOMP."""
    return packet(kind, 2 if kind == PacketType.PUBREL else 0, packet_id.to_bytes(2))


def subscribe(version: Version, topic_filter: str, qos: int, packet_id: int) -> bytes:
    return packet(PacketType.SUBSCRIBE, 2, packet_id.to_bytes(2) + _properties(version) + _field(topic_filter.encode()) + bytes([qos]))


def suback(version: Version, packet_id: int) -> bytes:
    """Grants QoS 0 for one filter."""
    return packet(PacketType.SUBACK, 0, packet_id.to_bytes(2) + _properties(version) + b"\0")


def _field(data: bytes) -> bytes:
    return len(data).to_bytes(2) + data


def _properties(version: Version, data: bytes = b"") -> bytes:
    return bytes([len(data)]) + data if version == Version.V5 else b""


def packet(kind: PacketType, flags: int, body: bytes) -> bytes:
    header, length = bytearray([kind << 4 | flags]), len(body)
    while length > 127:
        header.append(length & 127 | 128)
        length >>= 7
    header.append(length)
    return bytes(header) + body
