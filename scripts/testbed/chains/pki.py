"""Turns the data of a chain into PEM files. The openssl program makes the keys and the signatures, each of them once."""

import base64
import functools
import hashlib
import subprocess
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from ..process import SetupError
from . import der
from .chain import VALID, AuthorityId, Certificate, Chain, Key, Scope, authority
from .extensions import Extension, Id

# For each hash: its own id, and those of its signatures with ECDSA and with RSA.
HASHES = {
    "sha1": ("1.3.14.3.2.26", "1.2.840.10045.4.1", "1.2.840.113549.1.1.5"),
    "sha224": ("2.16.840.1.101.3.4.2.4", "1.2.840.10045.4.3.1", "1.2.840.113549.1.1.14"),
    "sha256": ("2.16.840.1.101.3.4.2.1", "1.2.840.10045.4.3.2", "1.2.840.113549.1.1.11"),
    "sha384": ("2.16.840.1.101.3.4.2.2", "1.2.840.10045.4.3.3", "1.2.840.113549.1.1.12"),
    "sha512": ("2.16.840.1.101.3.4.2.3", "1.2.840.10045.4.3.4", "1.2.840.113549.1.1.13"),
}
EDWARDS = {"Ed25519": "1.3.101.112", "Ed448": "1.3.101.113"}
RSA_PSS, MGF1 = "1.2.840.113549.1.1.10", "1.2.840.113549.1.1.8"


@dataclass(frozen=True)
class Trust:
    """The files of a listener."""

    client_ca: Path
    crl: Path | None


@dataclass(frozen=True)
class Files:
    trust: Trust
    # The device's certificate, and those that it sends with it.
    certificates: Path
    # The same without the device's, if there are any.
    others: Path | None
    key: Path
    is_of_broker: bool


class Pki:
    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def files(self, chain: Chain) -> Files:
        client_ca = self._write("CERTIFICATE", map(self._certificate, chain.listed))
        crl = None
        if chain.revoked is not None:
            issuers = [issuer for issuer in chain.path[1:] or [chain.device] if issuer not in chain.without_list]
            # Neither server starts with an empty file.
            lists = [(issuer, scope) for issuer in issuers or [authority("Stranger")] for scope in issuer.lists]
            crl = self._write("X509 CRL", [self._revocation_list(issuer, scope, chain.revoked) for issuer, scope in lists])
        certificates = self._write("CERTIFICATE", map(self._certificate, [chain.device, *chain.sent]))
        others = self._write("CERTIFICATE", map(self._certificate, chain.sent)) if chain.sent else None
        return Files(Trust(client_ca, crl), certificates, others, self._key_file(chain.device.key), chain.is_of_broker)

    def _write(self, label: str, values: Iterable[bytes]) -> Path:
        """Equal contents get the same file, so chains can share a listener."""
        text = "".join(f"-----BEGIN {label}-----\n{base64.encodebytes(value).decode()}-----END {label}-----\n" for value in values)
        file = self._folder / f"{hashlib.sha256(text.encode()).hexdigest()[:16]}.pem"
        file.write_text(text)
        return file

    def _certificate(self, certificate: Certificate) -> bytes:
        signer = certificate.signer
        issuer = signer.subject.replace("Example", "EXAMPLE") if certificate.has_issuer_in_capitals else signer.subject
        scheme = Scheme.of(signer.key, certificate.hash, certificate.salt)
        extensions = [extension.encoded() for extension in (*certificate.extensions, *self._identifiers(certificate))]
        body = der.sequence(
            der.tagged(0, der.integer(certificate.version - 1)) if certificate.version > 1 else b"",
            der.integer(certificate.serial),
            scheme.identifier,
            der.name(issuer, certificate.issuer_string_tag),
            der.sequence(*map(der.new_year, certificate.years)),
            der.name(certificate.subject),
            _public_key(self._key_file(certificate.key)),
            der.tagged(3, der.sequence(*extensions)) if extensions and certificate.version == 3 else b"",
        )
        signature = _sign(body + b"\0" if certificate.has_wrong_signature else body, self._key_file(signer.key), scheme.options)
        return der.sequence(body, scheme.identifier, der.bits(signature))

    def _identifiers(self, certificate: Certificate) -> list[Extension]:
        own = [Extension(Id.SUBJECT_KEY_ID, der.octets(_key_id(certificate.key)))] if certificate.has_key_id else []
        kind, signer = certificate.authority_id, certificate.signer
        if kind == AuthorityId.ABSENT:
            return own
        fields = [der.value(0x80, _key_id(Key("nobody") if kind == AuthorityId.WRONG_KEY else signer.key))]
        if kind not in (AuthorityId.KEY, AuthorityId.WRONG_KEY):
            name = "CN=nobody" if kind == AuthorityId.WRONG_ISSUER else signer.signer.subject
            serial = signer.serial + 1 if kind == AuthorityId.WRONG_SERIAL else signer.serial
            fields += [der.tagged(1, der.tagged(4, der.name(name))), der.integer(serial, tag=0x82)]
        return [*own, Extension(Id.AUTHORITY_KEY_ID, der.sequence(*fields))]

    def _revocation_list(self, issuer: Certificate, scope: Scope, revoked: list[Certificate]) -> bytes:
        scheme = Scheme.of(issuer.key, "sha256", salt=None)
        serials = [each.serial for each in revoked if each.signer is issuer and scope.includes(each)]
        entries = [der.sequence(der.integer(serial), der.new_year(VALID[0])) for serial in serials]
        authority_id = Extension(Id.AUTHORITY_KEY_ID, der.sequence(der.value(0x80, _key_id(issuer.key))))
        extensions = [authority_id, Extension(Id.CRL_NUMBER, der.integer(1)), *scope.extensions()]
        body = der.sequence(
            der.integer(1),
            scheme.identifier,
            der.name(issuer.subject),
            *map(der.new_year, VALID),
            der.sequence(*entries) if entries else b"",
            der.tagged(0, der.sequence(*(extension.encoded() for extension in extensions))),
        )
        return der.sequence(body, scheme.identifier, der.bits(_sign(body, self._key_file(issuer.key), scheme.options)))

    def _key_file(self, key: Key) -> Path:
        file = self._folder / f"{key.owner}-{key.kind}.key".replace(" ", "-")
        if file.exists():
            return file
        if key.kind in EDWARDS:
            options = [key.kind]
        elif key.kind.startswith("RSA"):
            algorithm, _, size = key.kind.rpartition("-")
            options = [algorithm, "-pkeyopt", f"rsa_keygen_bits:{size}"]
        else:
            options = ["EC", "-pkeyopt", f"ec_paramgen_curve:{key.kind}"]
        _openssl("genpkey", "-out", str(file), "-algorithm", *options)
        return file


@dataclass(frozen=True)
class Scheme:
    """A way to sign: its AlgorithmIdentifier, and the options of `openssl pkeyutl`."""

    identifier: bytes
    options: tuple[str, ...]

    @staticmethod
    def of(key: Key, hash_name: str, salt: int | None) -> "Scheme":
        """Ignores a hash or a salt that this kind of key does not have."""
        if key.kind in EDWARDS:
            return Scheme(der.sequence(der.oid(EDWARDS[key.kind])), ())
        hash_id, ecdsa_id, rsa_id = HASHES[hash_name]
        digest = ("-digest", hash_name)
        if not key.kind.startswith("RSA"):
            return Scheme(der.sequence(der.oid(ecdsa_id)), digest)
        if salt is None and not key.kind.startswith("RSA-PSS"):
            return Scheme(der.sequence(der.oid(rsa_id), der.NULL), digest)
        salt = salt or hashlib.new(hash_name).digest_size
        hashing = der.sequence(der.oid(hash_id), der.NULL)
        parameters = [der.tagged(0, hashing), der.tagged(1, der.sequence(der.oid(MGF1), hashing)), der.tagged(2, der.integer(salt))]
        padding = ("-pkeyopt", "rsa_padding_mode:pss", "-pkeyopt", f"rsa_pss_saltlen:{salt}")
        return Scheme(der.sequence(der.oid(RSA_PSS), der.sequence(*parameters)), (*digest, *padding))


def _key_id(key: Key) -> bytes:
    return hashlib.sha256(repr(key).encode()).digest()[:20]


@functools.cache
def _public_key(key: Path) -> bytes:
    return _openssl("pkey", "-in", str(key), "-pubout", "-outform", "DER")


# The cache also makes a certificate the same wherever it appears, although a signature has random parts.
@functools.cache
def _sign(body: bytes, key: Path, options: tuple[str, ...]) -> bytes:
    # For EdDSA, the input has to be a file.
    file = key.with_name("to-be-signed")
    file.write_bytes(body)
    return _openssl("pkeyutl", "-sign", "-rawin", "-in", str(file), "-inkey", str(key), *options)


def _openssl(*arguments: str) -> bytes:
    result = subprocess.run(["openssl", *arguments], capture_output=True, check=False)
    if result.returncode != 0:
        raise SetupError(f"openssl {' '.join(arguments)}: {result.stderr.decode()}")
    return result.stdout
