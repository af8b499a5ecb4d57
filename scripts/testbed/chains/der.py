"""Writes DER (X.690). It checks nothing, so it also writes what the tools for certificates refuse to make."""

TRUE, NULL = b"\x01\x01\xff", b"\x05\x00"
UTF8_STRING, PRINTABLE_STRING, IA5_STRING = 0x0C, 0x13, 0x16
ATTRIBUTES = {"CN": "2.5.4.3", "O": "2.5.4.10", "OU": "2.5.4.11", "emailAddress": "1.2.840.113549.1.9.1"}


def value(tag: int, *parts: bytes) -> bytes:
    contents = b"".join(parts)
    if len(contents) < 128:
        return bytes([tag, len(contents)]) + contents
    length = len(contents).to_bytes((len(contents).bit_length() + 7) // 8)
    return bytes([tag, 0x80 | len(length)]) + length + contents


def sequence(*parts: bytes) -> bytes:
    return value(0x30, *parts)


def tagged(number: int, *parts: bytes) -> bytes:
    """A constructed value with the tag [number]."""
    return value(0xA0 | number, *parts)


def integer(number: int, tag: int = 0x02) -> bytes:
    return value(tag, number.to_bytes(number.bit_length() // 8 + 1, signed=True))


def octets(contents: bytes) -> bytes:
    return value(0x04, contents)


def bits(contents: bytes) -> bytes:
    return value(0x03, b"\0", contents)


def flags(byte: int) -> bytes:
    """A BIT STRING of up to eight named bits, which has no trailing zeros."""
    return value(0x03, bytes([(byte & -byte).bit_length() - 1, byte])) if byte else bits(b"")


def oid(dotted: str) -> bytes:
    first, second, *rest = map(int, dotted.split("."))
    contents = bytearray()
    for number in (40 * first + second, *rest):
        contents += bytes(number >> shift & 127 | 128 for shift in range((number.bit_length() - 1) // 7 * 7, 0, -7))
        contents.append(number & 127)
    return value(0x06, contents)


def new_year(year: int) -> bytes:
    """RFC 5280 §4.1.2.5."""
    return value(0x17, f"{year % 100:02}0101000000Z".encode()) if year < 2050 else value(0x18, f"{year}0101000000Z".encode())


def name(text: str, string_tag: int = UTF8_STRING) -> bytes:
    """A distinguished name, from a text such as "O=Example/CN=meter"."""
    parts = []
    for attribute in filter(None, text.split("/")):
        kind, _, content = attribute.partition("=")
        string = value(IA5_STRING if kind == "emailAddress" else string_tag, content.encode())
        parts.append(value(0x31, sequence(oid(ATTRIBUTES[kind]), string)))
    return sequence(*parts)
