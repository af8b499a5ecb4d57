"""The extensions of certificates (RFC 5280 §4.2)."""

import enum
import ipaddress
from collections.abc import Sequence
from dataclasses import dataclass, replace

from . import der


class Id(enum.StrEnum):
    SUBJECT_KEY_ID = "2.5.29.14"
    KEY_USAGE = "2.5.29.15"
    ALT_NAME = "2.5.29.17"
    ISSUER_ALT_NAME = "2.5.29.18"
    BASIC_CONSTRAINTS = "2.5.29.19"
    CRL_NUMBER = "2.5.29.20"
    LIST_SCOPE = "2.5.29.28"
    NAME_CONSTRAINTS = "2.5.29.30"
    CRL_POINTS = "2.5.29.31"
    POLICIES = "2.5.29.32"
    POLICY_MAPPINGS = "2.5.29.33"
    AUTHORITY_KEY_ID = "2.5.29.35"
    POLICY_CONSTRAINTS = "2.5.29.36"
    EXTENDED_KEY_USAGE = "2.5.29.37"
    INHIBIT_ANY_POLICY = "2.5.29.54"
    NETSCAPE_TYPE = "2.16.840.1.113730.1.1"
    PROXY = "1.3.6.1.5.5.7.1.14"
    # Below the enterprise number for documentation (RFC 5612).
    UNKNOWN = "1.3.6.1.4.1.32473.1"


USAGES = {"digitalSignature": 0x80, "nonRepudiation": 0x40, "keyEncipherment": 0x20, "keyAgreement": 0x08, "keyCertSign": 4, "cRLSign": 2}
PURPOSES = {"serverAuth": "1.3.6.1.5.5.7.3.1", "clientAuth": "1.3.6.1.5.5.7.3.2", "codeSigning": "1.3.6.1.5.5.7.3.3", "any": "2.5.29.37.0"}
NETSCAPE_TYPES = {"client": 0x80, "server": 0x40, "sslCA": 0x04, "emailCA": 0x02}
POLICY = der.oid("1.3.6.1.4.1.32473.2")


@dataclass(frozen=True)
class Extension:
    id: Id
    value: bytes
    is_critical: bool = False

    def encoded(self) -> bytes:
        return der.sequence(der.oid(self.id), der.TRUE if self.is_critical else b"", der.octets(self.value))


def basic_constraints(is_ca: bool, path_length: int | None = None, is_critical: bool = True) -> Extension:
    length = b"" if path_length is None else der.integer(path_length)
    return Extension(Id.BASIC_CONSTRAINTS, der.sequence(der.TRUE if is_ca else b"", length), is_critical)


def key_usage(*usages: str, is_critical: bool = True) -> Extension:
    return Extension(Id.KEY_USAGE, der.flags(sum(USAGES[usage] for usage in usages)), is_critical)


def extended_key_usage(*purposes: str, is_critical: bool = False) -> Extension:
    return Extension(Id.EXTENDED_KEY_USAGE, der.sequence(*(der.oid(PURPOSES[purpose]) for purpose in purposes)), is_critical)


def netscape_type(*types: str, is_critical: bool = False) -> Extension:
    return Extension(Id.NETSCAPE_TYPE, der.flags(sum(NETSCAPE_TYPES[each] for each in types)), is_critical)


def alt_names(*names: str, is_critical: bool = False) -> Extension:
    return Extension(Id.ALT_NAME, der.sequence(*map(general_name, names)), is_critical)


def name_constraints(permitted: Sequence[str] = (), excluded: Sequence[str] = (), is_critical: bool = True) -> Extension:
    lists = [
        der.tagged(number, *(der.sequence(general_name(name)) for name in names))
        for number, names in enumerate((permitted, excluded))
        if names
    ]
    return Extension(Id.NAME_CONSTRAINTS, der.sequence(*lists), is_critical)


def point_name(uri: str) -> bytes:
    """The field distributionPoint, of a certificate or of a revocation list."""
    return der.tagged(0, der.tagged(0, general_name(f"URI:{uri}")))


def crl_points(*uris: str) -> Extension:
    return Extension(Id.CRL_POINTS, der.sequence(*(der.sequence(point_name(uri)) for uri in uris)))


def with_sides_swapped(extension: Extension) -> Extension:
    """Exchanges what it allows to TLS clients and to TLS servers."""
    value = extension.value
    if extension.id == Id.EXTENDED_KEY_USAGE:
        client, server = der.oid(PURPOSES["clientAuth"]), der.oid(PURPOSES["serverAuth"])
        value = server.join(part.replace(server, client) for part in value.split(client))
    if extension.id == Id.NETSCAPE_TYPE and value != der.NULL:
        both = NETSCAPE_TYPES["client"] | NETSCAPE_TYPES["server"]
        value = der.flags(value[3] ^ both) if value[3] & both not in (0, both) else value
    return replace(extension, value=value)


def general_name(text: str) -> bytes:
    """The text is as in OpenSSL's configuration, such as "DNS:fleet.example" or "IP:192.0.2.0/24"."""
    kind, _, content = text.partition(":")
    if kind == "dirName":
        return der.tagged(4, der.name(content))
    if kind == "IP" and "/" in content:
        network = ipaddress.ip_network(content)
        return der.value(0x87, network.network_address.packed, network.netmask.packed)
    if kind == "IP":
        return der.value(0x87, ipaddress.ip_address(content).packed)
    return der.value({"email": 0x81, "DNS": 0x82, "URI": 0x86}[kind], content.encode())
