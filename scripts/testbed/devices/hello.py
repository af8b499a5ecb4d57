"""Reads what a client has offered and what a server has chosen from the first bytes of a connection (RFC 8446 §4.1).

Whether a device is modern is decided here, from its bytes. Its settings would mislead, because libraries add and drop what they like.
"""

import enum
import hashlib
from collections.abc import Iterator
from dataclasses import dataclass

from .pki import Key
from .settings import Version

CHANGE_CIPHER_SPEC_RECORD, HANDSHAKE_RECORD = 20, 22
SERVER_HELLO, CERTIFICATE = 2, 11
GROUPS, SIGNATURE_SCHEMES, PRE_SHARED_KEY, VERSIONS, KEY_SHARE = 10, 13, 41, 43, 51
RETRY_RANDOM = hashlib.sha256(b"HelloRetryRequest").digest()

# What the manual promises to terminate: ECDHE with AES-GCM or ChaCha20, on X25519 or a NIST curve.
MODERN_GROUPS = {23, 24, 25, 29}
SUITES_1_3 = {0x1301, 0x1302, 0x1303}
ECDSA_SUITES = {0xC02B, 0xC02C, 0xCCA9}
SUITES_1_2 = {Key.RSA: {0xC02F, 0xC030, 0xCCA8}, Key.P256: ECDSA_SUITES, Key.P384: ECDSA_SUITES}
SCHEMES_1_3 = {Key.RSA: {0x0804, 0x0805, 0x0806}, Key.P256: {0x0403}, Key.P384: {0x0503}}
SCHEMES_1_2 = SCHEMES_1_3 | {Key.RSA: SCHEMES_1_3[Key.RSA] | {0x0401, 0x0501, 0x0601}}
# In TLS 1.2, a P-384 key also signs with SHA-256 and SHA-512, for a device that lists its curve.
P384_GROUP, P384_OTHER_SCHEMES = 24, {0x0403, 0x0603}


class Lack(enum.StrEnum):
    """Why a device is not modern."""

    HELLO = "SSLv2 hello"
    VERSION = "TLS 1.1"
    SUITE = "old suites"
    GROUP = "other groups"
    SCHEME = "other hashes"


@dataclass(frozen=True)
class Offer:
    is_sslv2: bool = False
    version_max: int = 0
    suites: frozenset[int] = frozenset()
    groups: frozenset[int] = frozenset()
    schemes: frozenset[int] = frozenset()
    # Their groups.
    key_shares: tuple[int, ...] = ()

    def lack(self, key: Key) -> Lack | None:
        """Returns None for a modern device. Only its highest version counts, because a server chooses the version first."""
        if self.is_sslv2:
            return Lack.HELLO
        if self.version_max < Version.TLS_1_2:
            return Lack.VERSION
        has_1_3 = self.version_max >= Version.TLS_1_3
        if not self.suites & (SUITES_1_3 if has_1_3 else SUITES_1_2[key]):
            return Lack.SUITE
        if not self.groups & MODERN_GROUPS:
            return Lack.GROUP
        schemes = (SCHEMES_1_3 if has_1_3 else SCHEMES_1_2)[key]
        if key == Key.P384 and not has_1_3 and P384_GROUP in self.groups:
            schemes = schemes | P384_OTHER_SCHEMES
        if not self.schemes & schemes:
            return Lack.SCHEME
        return None


@dataclass(frozen=True)
class Choice:
    version: Version
    # Only in TLS 1.3.
    group: int | None
    is_resumed: bool
    # A HelloRetryRequest came first.
    is_retried: bool


class _Reader:
    def __init__(self, data: bytes) -> None:
        self.rest = data

    def take(self, count: int) -> bytes:
        taken, self.rest = self.rest[:count], self.rest[count:]
        return taken

    def number(self, width: int) -> int:
        return int.from_bytes(self.take(width))

    def vector(self, length_width: int) -> bytes:
        return self.take(self.number(length_width))


def read_offer(sent: bytes) -> Offer | None:
    """Returns None if the client has sent no hello."""
    if sent and sent[0] & 0x80:
        return Offer(is_sslv2=True)
    for _, body in _messages(sent):
        hello = _Reader(body)
        version = hello.number(2)
        hello.take(32)  # The random.
        hello.vector(1)  # The session id.
        suites = _codes(hello.vector(2))
        hello.vector(1)  # The compression methods.
        extensions = dict(_entries(hello.vector(2)))
        return Offer(
            version_max=max((code for code in _codes(extensions.get(VERSIONS, b"")[1:]) if code in list(Version)), default=version),
            suites=suites,
            groups=_codes(extensions.get(GROUPS, b"")[2:]),
            schemes=_codes(extensions.get(SIGNATURE_SCHEMES, b"")[2:]),
            key_shares=tuple(group for group, _ in _entries(extensions.get(KEY_SHARE, b"")[2:])),
        )
    return None


def read_choice(received: bytes) -> Choice | None:
    """Returns None if the server has sent no hello."""
    is_retried = False
    messages = _messages(received)
    for kind, body in messages:
        hello = _Reader(body)
        version = hello.number(2)
        if kind != SERVER_HELLO:
            break
        if hello.take(32) == RETRY_RANDOM:
            is_retried = True
            continue
        hello.vector(1)  # The session id.
        hello.take(3)  # The suite and the compression method.
        extensions = dict(_entries(hello.vector(2)))
        if VERSIONS in extensions:
            group = int.from_bytes(extensions[KEY_SHARE][:2]) if KEY_SHARE in extensions else None
            return Choice(Version.TLS_1_3, group, PRE_SHARED_KEY in extensions, is_retried)
        # What follows is encrypted in a resumed handshake, and could look like any message.
        plain = _messages(received, until_encryption=True)
        return Choice(Version(version), None, all(kind != CERTIFICATE for kind, _ in plain), is_retried)
    return None


def _messages(data: bytes, until_encryption: bool = False) -> Iterator[tuple[int, bytes]]:
    records, joined = _Reader(data), b""
    while records.rest:
        kind = records.take(3)[0]
        payload = records.vector(2)
        if kind == CHANGE_CIPHER_SPEC_RECORD and until_encryption:
            break
        if kind == HANDSHAKE_RECORD:
            joined += payload
    messages = _Reader(joined)
    while messages.rest:
        yield messages.number(1), messages.vector(3)


def _entries(data: bytes) -> Iterator[tuple[int, bytes]]:
    entries = _Reader(data)
    while entries.rest:
        yield entries.number(2), entries.vector(2)


def _codes(data: bytes) -> frozenset[int]:
    return frozenset(int.from_bytes(data[index : index + 2]) for index in range(0, len(data), 2))
