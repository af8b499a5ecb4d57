"""The TLS libraries, and which settings each of them has."""

import os
import re
from dataclasses import dataclass
from pathlib import Path

from ..machine import skip
from .settings import GROUPS, HASHES, SUITES, Settings, Version

NIST_AND_X25519 = ("x25519", "secp256r1", "secp384r1", "secp521r1")
CURVES = tuple(name for name in GROUPS if name != "ffdhe2048")


def _suites_without(pattern: str) -> tuple[str, ...]:
    return tuple(name for name in SUITES if not re.search(pattern, name))


@dataclass(frozen=True)
class Library:
    name: str
    # What build.sh makes for it.
    program: str
    version_min: Version = Version.TLS_1_0
    version_max: Version = Version.TLS_1_3
    suites: tuple[str, ...] = tuple(SUITES)
    groups: tuple[str, ...] = tuple(GROUPS)
    hashes: tuple[str, ...] = tuple(HASHES)
    can_omit_groups: bool = False
    can_ask_for_small_records: bool = True
    can_send_address_as_sni: bool = True
    can_send_sslv2_hello: bool = False

    @property
    def path(self) -> Path:
        return Path(os.environ["DEVICE_PROGRAMS"]) / self.program

    def command(self, settings: Settings) -> tuple[str, ...]:
        if self is not JAVA:
            return (str(self.path),)
        # Java can only omit an extension for the whole process.
        omission = ["-Djdk.tls.client.disableExtensions=supported_groups"] if settings.groups == () else []
        return ("java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", *omission, "-cp", str(self.path), "Device")


WOLFSSL = Library("wolfSSL", "wolfssl", version_min=Version.TLS_1_1, suites=_suites_without("^TLS_RSA"))
MBEDTLS_2 = Library("Mbed TLS 2", "mbedtls", version_max=Version.TLS_1_2, groups=CURVES)
MBEDTLS_3 = Library("Mbed TLS 3", "mbedtls3", version_min=Version.TLS_1_2)
MBEDTLS_4 = Library("Mbed TLS 4", "mbedtls4", version_min=Version.TLS_1_2, suites=_suites_without("^TLS_RSA"))
BEARSSL = Library("BearSSL", "bearssl", version_max=Version.TLS_1_2, groups=NIST_AND_X25519)
GNUTLS = Library("GnuTLS", "gnutls", groups=(*NIST_AND_X25519, "x448", "ffdhe2048"), can_omit_groups=True)
OPENSSL = Library("OpenSSL", "openssl")
JAVA = Library(
    "Java",
    "java",
    version_min=Version.TLS_1_2,
    suites=_suites_without("CCM"),
    groups=(*NIST_AND_X25519, "x448", "ffdhe2048"),
    can_omit_groups=True,
    can_send_sslv2_hello=True,
)
GO = Library(
    "Go",
    "go",
    suites=_suites_without("CCM|256_CBC"),
    groups=NIST_AND_X25519,
    hashes=(),
    can_ask_for_small_records=False,
    can_send_address_as_sni=False,
)

LIBRARIES = (WOLFSSL, MBEDTLS_2, MBEDTLS_3, MBEDTLS_4, BEARSSL, GNUTLS, OPENSSL, JAVA, GO)


def available(wanted: tuple[Library, ...]) -> list[Library]:
    """Returns the libraries that have a program, and reports the others as skipped."""
    for library in wanted:
        if not library.path.exists():
            source = "micromamba" if library in (MBEDTLS_3, MBEDTLS_4) else "apt"
            skip(f"devices with {library.name}", f"it is not installed, and {source} did not provide it")
    return [library for library in wanted if library.path.exists()]
