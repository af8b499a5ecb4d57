"""Certificates, and who has which of them, as data. Nothing is signed here."""

import enum
import functools
import operator
import ssl
from dataclasses import dataclass, field, replace
from typing import Self

from . import der
from .extensions import Extension, Id, basic_constraints, extended_key_usage, key_usage, point_name

# The first and the last year. They are far from today, so that no result depends on the clock.
VALID, EXPIRED, NOT_YET_VALID = (2020, 2099), (2020, 2021), (2098, 2099)


@dataclass(frozen=True)
class Key:
    """Equal keys are made once, for all chains."""

    owner: str
    kind: str = "P-256"


class AuthorityId(enum.Enum):
    """What the authorityKeyIdentifier has."""

    ABSENT = enum.auto()
    KEY = enum.auto()
    KEY_AND_SERIAL = enum.auto()
    WRONG_KEY = enum.auto()
    WRONG_SERIAL = enum.auto()
    WRONG_ISSUER = enum.auto()


# The reasons for a revocation, as bits of ReasonFlags (RFC 5280 §4.2.1.13).
COMPROMISES, OTHER_REASONS = 0x60, 0x1F
ALL_REASONS = COMPROMISES | OTHER_REASONS


@dataclass(frozen=True)
class Scope:
    """The certificates that one revocation list is for. By default it is the complete list of its CA."""

    point: str | None = None
    has_devices: bool = True
    has_cas: bool = True
    reasons: int = ALL_REASONS

    def includes(self, certificate: "Certificate") -> bool:
        """A certificate that names no distribution point belongs to each."""
        constraints, points = certificate.extension(Id.BASIC_CONSTRAINTS), certificate.extension(Id.CRL_POINTS)
        has_kind = self.has_cas if constraints and der.TRUE in constraints.value else self.has_devices
        return has_kind and (self.point is None or points is None or point_name(self.point) in points.value)

    def extensions(self) -> list[Extension]:
        fields = [
            point_name(self.point) if self.point else b"",
            b"" if self.has_cas else b"\x81\x01\xff",
            b"" if self.has_devices else b"\x82\x01\xff",
            b"" if self.reasons == ALL_REASONS else b"\x83" + der.flags(self.reasons)[1:],
        ]
        return [Extension(Id.LIST_SCOPE, der.sequence(*fields), is_critical=True)] if any(fields) else []


@dataclass(eq=False)
class Certificate:
    subject: str
    key: Key
    # Without the two key identifiers. Version 1 has none at all.
    extensions: list[Extension]
    # None: it is self-signed.
    issuer: "Certificate | None" = None
    version: int = 3
    serial: int = 1
    years: tuple[int, int] = VALID
    has_key_id: bool = True
    authority_id: AuthorityId = AuthorityId.KEY
    # How it is signed. The salt is that of RSA-PSS, in bytes.
    hash: str = "sha256"
    salt: int | None = None
    has_wrong_signature: bool = False
    # How it writes the name of its issuer.
    issuer_string_tag: int = der.UTF8_STRING
    has_issuer_in_capitals: bool = False
    # Those of its own revocation lists that the listener has.
    lists: tuple[Scope, ...] = (Scope(),)

    @property
    def signer(self) -> "Certificate":
        return self.issuer or self

    @property
    def is_covered(self) -> bool:
        """Whether the lists of its signer would have it, for whatever reason it were revoked."""
        reasons = [scope.reasons for scope in self.signer.lists if scope.includes(self)]
        return functools.reduce(operator.or_, reasons, 0) == ALL_REASONS

    def extension(self, wanted: Id) -> Extension | None:
        return next((each for each in self.extensions if each.id == wanted and self.version == 3), None)

    def put(self, *extensions: Extension) -> None:
        """Adds extensions, in place of those with the same id."""
        self.drop(*(extension.id for extension in extensions))
        self.extensions += extensions

    def drop(self, *ids: Id) -> None:
        self.extensions = [extension for extension in self.extensions if extension.id not in ids]

    def twin(self, **changes: object) -> Self:
        """Returns another certificate, by default with the same name and key."""
        return replace(self, **{"extensions": list(self.extensions), "serial": self.serial + 100, **changes})


@dataclass(eq=False)
class Chain:
    device: Certificate
    # The contents of client_ca.
    listed: list[Certificate]
    # What the client sends after its own certificate.
    sent: list[Certificate]
    # None: the listener has no revocation lists. Otherwise each CA of the path has its `lists`, unless it is in `without_list`.
    revoked: list[Certificate] | None = None
    without_list: list[Certificate] = field(default_factory=list)
    # A broker sends the chain, and `listed` is the `ca` of its pool.
    is_of_broker: bool = False
    tls: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
    name: str = ""

    @property
    def path(self) -> list[Certificate]:
        """The device, its issuer, and so on up to the root."""
        path = [self.device]
        while path[-1].issuer:
            path.append(path[-1].issuer)
        return path

    @property
    def root(self) -> Certificate:
        return self.path[-1]

    @property
    def intermediates(self) -> list[Certificate]:
        return self.path[1:-1]


def authority(name: str, issuer: Certificate | None = None, serial: int = 1) -> Certificate:
    extensions = [basic_constraints(True), key_usage("keyCertSign", "cRLSign")]
    return Certificate(f"O=Example/CN={name}", Key(name), extensions, issuer, serial=serial)


def device(name: str, issuer: Certificate | None = None, serial: int = 10) -> Certificate:
    extensions = [basic_constraints(False), extended_key_usage("clientAuth")]
    return Certificate(f"O=Example/CN={name}", Key(name), extensions, issuer, serial=serial)


def ordinary(intermediates: int) -> Chain:
    """The root is in client_ca, and the device sends the intermediates."""
    authorities = [authority("Root")]
    for number in range(1, intermediates + 1):
        authorities.insert(0, authority(f"Intermediate {number}", authorities[0], serial=1 + number))
    return Chain(device("meter", authorities[0]), listed=authorities[-1:], sent=authorities[:-1])
