"""The TLS settings of a device. The names and codes are those of the registries at IANA."""

import enum
from dataclasses import dataclass, fields


class Version(enum.IntEnum):
    TLS_1_0 = 0x0301
    TLS_1_1 = 0x0302
    TLS_1_2 = 0x0303
    TLS_1_3 = 0x0304

    def __str__(self) -> str:
        return f"1.{self - Version.TLS_1_0}"


class Resume(enum.StrEnum):
    TICKET = "ticket"
    # The device asks for no ticket in TLS 1.2, and offers its session id.
    ID = "id"


SUITES = {
    "TLS_AES_128_GCM_SHA256": 0x1301,
    "TLS_AES_256_GCM_SHA384": 0x1302,
    "TLS_CHACHA20_POLY1305_SHA256": 0x1303,
    "TLS_AES_128_CCM_SHA256": 0x1304,
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256": 0xC02B,
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384": 0xC02C,
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256": 0xCCA9,
    "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256": 0xC02F,
    "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384": 0xC030,
    "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256": 0xCCA8,
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA": 0xC009,
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256": 0xC023,
    "TLS_ECDHE_ECDSA_WITH_AES_128_CCM": 0xC0AC,
    "TLS_ECDHE_ECDSA_WITH_AES_128_CCM_8": 0xC0AE,
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA": 0xC013,
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256": 0xC027,
    "TLS_RSA_WITH_AES_128_GCM_SHA256": 0x009C,
    "TLS_RSA_WITH_AES_128_CBC_SHA": 0x002F,
    "TLS_RSA_WITH_AES_256_CBC_SHA256": 0x003D,
}

GROUPS = {
    "x25519": 29,
    "secp256r1": 23,
    "secp384r1": 24,
    "secp521r1": 25,
    "x448": 30,
    "secp256k1": 22,
    "brainpoolP256r1": 26,
    "ffdhe2048": 256,
}

HASHES = {"SHA1": 2, "SHA256": 4, "SHA384": 5, "SHA512": 6}


def is_of_tls_1_3(suite: str) -> bool:
    return "_WITH_" not in suite


@dataclass(frozen=True)
class Settings:
    """None leaves a setting at the library's default."""

    # The lowest and the highest.
    versions: tuple[Version, Version] | None = None
    suites: tuple[str, ...] | None = None
    # Empty: the hello lacks the extension.
    groups: tuple[str, ...] | None = None
    # For signatures.
    hashes: tuple[str, ...] | None = None
    # max_fragment_length, in bytes.
    fragment: int | None = None
    sni: str | None = None
    alpn: tuple[str, ...] | None = None
    resume: Resume | None = None
    # A name in pki.DEVICES.
    certificate: str | None = None
    sslv2_hello: bool | None = None

    def __str__(self) -> str:
        values = {field.name: getattr(self, field.name) for field in fields(self)}
        words = [f"{name}={_text(value)}" for name, value in values.items() if value is not None]
        return " ".join(words) or "defaults"


def _text(value: object) -> str:
    return ",".join(map(str, value)) or "none" if isinstance(value, tuple) else str(value)
