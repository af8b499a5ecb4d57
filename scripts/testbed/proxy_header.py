"""Reads a PROXY header of version 1 or 2, written from the specification."""

import ipaddress
import struct
from dataclasses import dataclass, field
from typing import Any

from .stream import Stream

SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
V1_BYTES_MAX = 107
# By the byte for family and protocol: its name, and the size of an address.
FAMILIES = {0x00: ("UNKNOWN", 0), 0x11: ("TCP4", 4), 0x21: ("TCP6", 16)}
SSL = 0x20
# The TLVs that are text, with those inside of SSL.
TEXTS = {0x01: "alpn", 0x02: "authority", 0x21: "version", 0x22: "cn", 0x23: "cipher", 0x24: "sig_alg", 0x25: "key_alg", 0x30: "netns"}
BINARIES = {0x03: "crc32c", 0x04: "noop", 0x05: "unique_id", SSL: "ssl"}


@dataclass(frozen=True)
class ProxyHeader:
    version: int
    command: str
    family: str
    # The client's address and port.
    source: tuple[str, int] | None = None
    tlvs: dict[str, Any] = field(default_factory=dict)


async def read_header(stream: Stream) -> ProxyHeader:
    """Raises ValueError if the header breaks the specification."""
    start = await stream.read(6)
    return await (_read_v1 if start == b"PROXY " else _read_v2)(stream, start)


async def _read_v1(stream: Stream, line: bytes) -> ProxyHeader:
    while not line.endswith(b"\r\n"):
        if len(line) >= V1_BYTES_MAX:
            raise ValueError(f"too long: {line!r}")
        line += await stream.read(1)
    _, family, *words = line[:-2].decode("ascii").split(" ")
    if family == "UNKNOWN":
        return ProxyHeader(1, "PROXY", family)
    source, destination, source_port, _ = words
    if any(f"TCP{ipaddress.ip_address(address).version}" != family for address in (source, destination)):
        raise ValueError(f"family and addresses disagree: {line!r}")
    return ProxyHeader(1, "PROXY", family, (source, int(source_port)))


async def _read_v2(stream: Stream, start: bytes) -> ProxyHeader:
    head = start + await stream.read(16 - len(start))
    signature, version_and_command, family_byte, length = struct.unpack(">12sBBH", head)
    if signature != SIGNATURE or version_and_command not in (0x20, 0x21) or family_byte not in FAMILIES:
        raise ValueError(f"no header: {head.hex()}")
    rest, command = await stream.read(length), "PROXY" if version_and_command & 1 else "LOCAL"
    family, size = FAMILIES[family_byte]
    if not size:
        return ProxyHeader(2, command, family, None, _tlvs(rest))
    if length < 2 * size + 4:
        raise ValueError(f"{family} in {length} bytes")
    source = str(ipaddress.ip_address(rest[:size])), int.from_bytes(rest[2 * size : 2 * size + 2])
    return ProxyHeader(2, command, family, source, _tlvs(rest[2 * size + 4 :]))


def _tlvs(data: bytes) -> dict[str, Any]:
    found: dict[str, Any] = {}
    while data:
        kind, end = data[0], 3 + int.from_bytes(data[1:3])
        name = TEXTS.get(kind) or BINARIES.get(kind, f"{kind:#04x}")
        if len(data) < end or name in found or (kind == SSL and end < 8):
            raise ValueError(f"TLV {name} is cut or repeated: {data.hex()}")
        value, data = data[3:end], data[end:]
        if kind == SSL:
            found[name] = {"client": value[0], "verify": int.from_bytes(value[1:5]), **_tlvs(value[5:])}
        else:
            found[name] = value.decode() if kind in TEXTS else value
    return found
