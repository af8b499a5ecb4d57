"""Certificates by OpenSSL: chains of several lengths for the servers, and ordinary and odd ones for devices.

The files of a certificate are NAME.pem, with its intermediates, and NAME.key.
"""

import enum
import ssl
from dataclasses import dataclass
from pathlib import Path

from ..process import run

SERVER_NAME, SERVER_ADDRESS = "mqtt.example", "127.0.0.1"


class Key(enum.StrEnum):
    RSA = "RSA-2048"
    P256 = "P-256"
    P384 = "P-384"


class Chain(enum.StrEnum):
    # The root has signed the server's certificate.
    SHORT = "short"
    MEDIUM = "2KB"
    LONG = "4KB"


# The number of intermediates, and the bytes of all certificates. The message with them still fits a record of 2048 or 4096 bytes.
CHAINS = {Chain.SHORT: (0, 0), Chain.MEDIUM: (1, 1950), Chain.LONG: (2, 3950)}

NEW_KEY = {
    **{f"RSA-{bits}": ("-algorithm", "RSA", "-pkeyopt", f"rsa_keygen_bits:{bits}") for bits in (1024, 2048)},
    **{curve: ("-algorithm", "EC", "-pkeyopt", f"group:{curve}") for curve in ("P-256", "P-384", "P-521", "brainpoolP256r1")},
    "Ed25519": ("-algorithm", "Ed25519"),
    "RSA-PSS": ("-algorithm", "RSA-PSS"),
}

AUTHORITY = ("basicConstraints=critical,CA:TRUE", "keyUsage=critical,keyCertSign")
# Some libraries compare an address with the names.
SERVER = (f"subjectAltName=DNS:{SERVER_NAME},DNS:{SERVER_ADDRESS},IP:{SERVER_ADDRESS}",)
CLIENT = ("basicConstraints=CA:FALSE", "extendedKeyUsage=clientAuth")
PSS = ("-sigopt", "rsa_padding_mode:pss", "-sigopt")


@dataclass(frozen=True)
class Certificate:
    key: str = Key.P256
    # Without any, it has version 1.
    extensions: tuple[str, ...] = CLIENT
    # None: it signs itself.
    issuer: str | None = "devices-ec"
    # For `openssl x509`.
    options: tuple[str, ...] = ()
    subject: str | None = None


DEVICE_AUTHORITIES = {
    "devices-ec": Certificate(Key.P256, AUTHORITY, issuer=None),
    "devices-rsa": Certificate(Key.RSA, AUTHORITY, issuer=None),
    "factory": Certificate(Key.P384, AUTHORITY),
    "constrained-factory": Certificate(Key.P256, (*AUTHORITY, "nameConstraints=critical,permitted;DNS:devices.example")),
}
ORDINARY_DEVICES = {
    "p256": Certificate(),
    "p384": Certificate(Key.P384, options=("-sha384",)),
    "rsa": Certificate(Key.RSA, issuer="devices-rsa"),
    "with-intermediate": Certificate(issuer="factory"),
}
ODD_DEVICES = {
    "critical-policies": Certificate(extensions=(*CLIENT, "certificatePolicies=critical,2.999.1")),
    "critical-ns-cert-type": Certificate(extensions=(*CLIENT, "nsCertType=critical,client")),
    "critical-key-usages": Certificate(extensions=("keyUsage=critical,digitalSignature", "extendedKeyUsage=critical,clientAuth")),
    "no-extended-key-usage": Certificate(extensions=("basicConstraints=CA:FALSE",)),
    "empty-subject": Certificate(extensions=(*CLIENT, "subjectAltName=critical,URI:urn:example:meter-7"), subject="/"),
    "name-constraints": Certificate(extensions=(*CLIENT, "subjectAltName=DNS:meter.devices.example"), issuer="constrained-factory"),
    "version-1": Certificate(extensions=()),
    "marked-as-ca": Certificate(extensions=("basicConstraints=CA:TRUE",)),
    "negative-serial": Certificate(options=("-set_serial", "-7")),
    "long-serial": Certificate(options=("-set_serial", "0x" + "7f" * 24)),
    "valid-for-millennia": Certificate(options=("-days", "2900000")),
    "signed-with-pss": Certificate(issuer="devices-rsa", options=(*PSS, "rsa_pss_saltlen:digest")),
    "signed-with-pss-longest-salt": Certificate(issuer="devices-rsa", options=(*PSS, "rsa_pss_saltlen:max")),
    "signed-with-sha1": Certificate(issuer="devices-rsa", options=("-sha1",)),
    "signed-with-sha224": Certificate(options=("-sha224",)),
    "signed-with-sha512": Certificate(options=("-sha512",)),
    "p521": Certificate("P-521"),
    "ed25519": Certificate("Ed25519"),
    "brainpool": Certificate("brainpoolP256r1"),
    "rsa-1024": Certificate("RSA-1024"),
    "rsa-pss-key": Certificate("RSA-PSS"),
}
DEVICES = ORDINARY_DEVICES | ODD_DEVICES


class Pki:
    def __init__(self, folder: Path) -> None:
        self._folder = folder / "pki"
        self._folder.mkdir()
        self._roots: set[str] = set()
        # The roots of all devices.
        self.client_ca = self._folder / "client-ca.pem"

    def certificate(self, name: str) -> Path:
        return self._folder / f"{name}.pem"

    def key(self, name: str) -> Path:
        return self._folder / f"{name}.key"

    def server_root(self, key: Key) -> Path:
        return self.certificate(f"root-{key}")

    async def create_devices(self) -> None:
        for name, certificate in (DEVICE_AUTHORITIES | DEVICES).items():
            await self._issue(name, certificate)
        roots = [name for name, certificate in DEVICE_AUTHORITIES.items() if certificate.issuer is None]
        self.client_ca.write_text("".join(self.certificate(name).read_text() for name in roots))

    async def create_servers(self, key: Key) -> None:
        """The names of the certificates are those of `server`."""
        # Small libraries take long to verify with P-384.
        authority_key = Key.RSA if key == Key.RSA else Key.P256
        await self._issue(f"root-{key}", Certificate(authority_key, AUTHORITY, issuer=None))
        for chain, (intermediates, size) in CHAINS.items():
            name, issuer = server(key, chain), f"root-{key}"
            for depth in range(intermediates):
                await self._issue(f"{name}-ca-{depth}", Certificate(authority_key, AUTHORITY, issuer))
                issuer = f"{name}-ca-{depth}"
            await self._issue(name, Certificate(key, SERVER, issuer, subject=f"/CN={SERVER_NAME}"))
            if size:
                padding = "nsComment=" + "x" * (size - self.size(name))
                await self._issue(name, Certificate(key, (*SERVER, padding), issuer, subject=f"/CN={SERVER_NAME}"))

    def size(self, name: str) -> int:
        """Returns the bytes of a certificate with its intermediates."""
        sections = self.certificate(name).read_text().split(ssl.PEM_FOOTER)[:-1]
        return sum(len(ssl.PEM_cert_to_DER_cert(section.lstrip() + ssl.PEM_FOOTER)) for section in sections)

    async def _issue(self, name: str, certificate: Certificate) -> None:
        key, request, extensions = self.key(name), self._folder / f"{name}.csr", self._folder / f"{name}.ext"
        if not key.exists():
            await run("openssl", "genpkey", *NEW_KEY[certificate.key], "-out", str(key))
        await run("openssl", "req", "-new", "-key", str(key), "-subj", certificate.subject or f"/CN={name}", "-out", str(request))
        options = ["-in", str(request), "-days", "30", *certificate.options]
        if certificate.extensions:
            extensions.write_text("\n".join(certificate.extensions))
            options += ["-extfile", str(extensions)]
        if certificate.issuer is None:
            options += ["-key", str(key)]
            self._roots.add(name)
        else:
            options += ["-CA", str(self.certificate(certificate.issuer)), "-CAkey", str(self.key(certificate.issuer))]
        await run("openssl", "x509", "-req", *options, "-out", str(self.certificate(name)))
        if certificate.issuer and certificate.issuer not in self._roots:
            with self.certificate(name).open("a") as file:
                file.write(self.certificate(certificate.issuer).read_text())


def server(key: Key, chain: Chain) -> str:
    return f"server-{key}-{chain}"
