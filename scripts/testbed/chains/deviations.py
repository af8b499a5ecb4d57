"""What can be unusual about one certificate of a chain. Many deviations are harmless; HAProxy decides which."""

import enum
import itertools
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from . import der
from .chain import COMPROMISES, EXPIRED, NOT_YET_VALID, OTHER_REASONS, AuthorityId, Certificate, Chain, Scope
from .extensions import (
    POLICY,
    Extension,
    Id,
    alt_names,
    basic_constraints,
    crl_points,
    extended_key_usage,
    general_name,
    key_usage,
    name_constraints,
    netscape_type,
)

Change = Callable[[Chain, Certificate], None]


class Role(enum.Flag):
    DEVICE = enum.auto()
    CA = enum.auto()
    ANY = DEVICE | CA


@dataclass(frozen=True)
class Deviation:
    name: str
    role: Role
    apply: Change
    # It also gets named chains at the rarer places, such as an intermediate that is in client_ca.
    is_everywhere: bool = False
    # On a device, it also gets a named chain with TLS 1.2, which allows other keys than TLS 1.3.
    affects_handshake: bool = False


def _with(*extensions: Extension, without: tuple[Id, ...] = ()) -> Change:
    def change(_: Chain, certificate: Certificate) -> None:
        certificate.drop(*without)
        certificate.put(*extensions)

    return change


def _setting(**fields: object) -> Change:
    return lambda _, certificate: vars(certificate).update(fields)


def _twice(extension: Extension) -> Change:
    return _with(extension, extension)


def _with_key(kind: str) -> Change:
    def change(_: Chain, certificate: Certificate) -> None:
        certificate.key = replace(certificate.key, kind=kind)

    return change


def _signed_with_rsa(**fields: object) -> Change:
    def change(chain: Chain, certificate: Certificate) -> None:
        _with_key("RSA-2048")(chain, certificate.signer)
        _setting(**fields)(chain, certificate)

    return change


def _revoked(chain: Chain, certificate: Certificate) -> None:
    chain.revoked = [*(chain.revoked or []), certificate]


def _sibling_revoked(chain: Chain, certificate: Certificate) -> None:
    _revoked(chain, certificate.twin(issuer=certificate.signer))


def _without_crl_sign(chain: Chain, certificate: Certificate) -> None:
    certificate.put(key_usage("keyCertSign"))
    chain.revoked = chain.revoked or []


def _without_list(chain: Chain, certificate: Certificate) -> None:
    """The CA that has signed the certificate has no revocation list."""
    chain.without_list.append(certificate.signer)
    chain.revoked = chain.revoked or []


def _revoked_without_list(chain: Chain, certificate: Certificate) -> None:
    _revoked(chain, certificate)
    _without_list(chain, certificate)


def _partitioned(points: tuple[str, ...], lists: tuple[Scope, ...], is_revoked: bool) -> Change:
    """The certificate names these distribution points, and the listener has these lists of its issuer."""

    def change(chain: Chain, certificate: Certificate) -> None:
        if points:
            certificate.put(crl_points(*points))
        certificate.signer.lists = lists
        chain.revoked = [*(chain.revoked or []), *([certificate] if is_revoked else [])]

    return change


def _hiding(device_names: Extension) -> Change:
    def change(chain: Chain, certificate: Certificate) -> None:
        certificate.put(name_constraints(["DNS:fleet.example"]))
        chain.device.put(device_names)

    return change


def _constraining(constraints: Extension, device_names: tuple[str, ...]) -> Change:
    """A name of the device is its subject if it begins with "subject:", and otherwise a subjectAltName."""

    def change(chain: Chain, certificate: Certificate) -> None:
        certificate.put(constraints)
        for name in device_names:
            if name.startswith("subject:"):
                chain.device.subject = name.removeprefix("subject:")
        if others := [name for name in device_names if not name.startswith("subject:")]:
            chain.device.put(alt_names(*others))

    return change


def _basic_constraints() -> Iterator[Deviation]:
    constraints, usage = Id.BASIC_CONSTRAINTS, Id.KEY_USAGE
    yield Deviation("version 1", Role.ANY, _setting(version=1), is_everywhere=True)
    yield Deviation("version 2", Role.ANY, _setting(version=2))
    yield Deviation("no basicConstraints", Role.ANY, _with(without=(constraints,)), is_everywhere=True)
    yield Deviation("neither basicConstraints nor keyUsage", Role.CA, _with(without=(constraints, usage)), is_everywhere=True)
    yield Deviation("only nsCertType sslCA", Role.CA, _with(netscape_type("sslCA"), without=(constraints, usage)), is_everywhere=True)
    yield Deviation("only nsCertType emailCA", Role.CA, _with(netscape_type("emailCA"), without=(constraints, usage)))
    yield Deviation("CA:FALSE", Role.CA, _with(basic_constraints(False)), is_everywhere=True)
    yield Deviation("CA:TRUE", Role.DEVICE, _with(basic_constraints(True)), is_everywhere=True)
    yield Deviation("CA:TRUE not critical", Role.CA, _with(basic_constraints(True, is_critical=False)))
    yield Deviation("CA:FALSE with pathlen", Role.DEVICE, _with(basic_constraints(False, 0)))
    yield Deviation("CA:FALSE written out", Role.DEVICE, _with(Extension(constraints, der.sequence(b"\x01\x01\x00"))))
    for length in (-1, 0, 1, 300):
        yield Deviation(f"pathlen {length}", Role.CA, _with(basic_constraints(True, length)), is_everywhere=length == 0)


def _usages() -> Iterator[Deviation]:
    yield Deviation("no keyUsage", Role.CA, _with(without=(Id.KEY_USAGE,)))
    yield Deviation("no keyCertSign", Role.CA, _with(key_usage("digitalSignature", "cRLSign")), is_everywhere=True)
    yield Deviation("no keyCertSign, not critical", Role.CA, _with(key_usage("digitalSignature", "cRLSign", is_critical=False)))
    yield Deviation("keyUsage without bits", Role.ANY, _with(key_usage()))
    yield Deviation("no extendedKeyUsage", Role.DEVICE, _with(without=(Id.EXTENDED_KEY_USAGE,)))
    for is_critical, mark in ((False, ""), (True, "critical ")):
        for usages in (
            "digitalSignature",
            "keyAgreement",
            "keyEncipherment",
            "nonRepudiation",
            "keyCertSign",
            "digitalSignature keyCertSign",
        ):
            change = _with(key_usage(*usages.split(), is_critical=is_critical))
            yield Deviation(f"{mark}keyUsage {usages}", Role.DEVICE, change, is_everywhere=is_critical)
        for purposes in ("clientAuth", "serverAuth", "serverAuth clientAuth", "any", "any clientAuth", "codeSigning", ""):
            change = _with(extended_key_usage(*purposes.split(), is_critical=is_critical))
            is_everywhere = purposes in ("serverAuth", "any") and not is_critical
            yield Deviation(f"{mark}extendedKeyUsage {purposes or 'empty'}", Role.ANY, change, is_everywhere)
        for types in ("client", "server", "sslCA", "emailCA"):
            change = _with(netscape_type(types, is_critical=is_critical))
            yield Deviation(f"{mark}nsCertType {types}", Role.ANY, change, is_everywhere=types == "server")


def _other_extensions() -> Iterator[Deviation]:
    address = general_name("URI:http://ca.example/crl")
    values = {
        "unknown extension": (Id.UNKNOWN, der.NULL, Role.ANY),
        "certificatePolicies": (Id.POLICIES, der.sequence(der.sequence(POLICY)), Role.ANY),
        "cRLDistributionPoints": (Id.CRL_POINTS, der.sequence(der.sequence(der.tagged(0, der.tagged(0, address)))), Role.ANY),
        "subjectAltName": (Id.ALT_NAME, der.sequence(general_name("DNS:meter.fleet.example")), Role.ANY),
        "issuerAltName": (Id.ISSUER_ALT_NAME, der.sequence(address), Role.ANY),
        "policyConstraints": (Id.POLICY_CONSTRAINTS, der.sequence(der.integer(0, tag=0x80)), Role.CA),
        "policyMappings": (Id.POLICY_MAPPINGS, der.sequence(der.sequence(POLICY, POLICY)), Role.CA),
        "inhibitAnyPolicy": (Id.INHIBIT_ANY_POLICY, der.integer(0), Role.CA),
        "proxyCertInfo": (Id.PROXY, der.sequence(der.sequence(der.oid("1.3.6.1.5.5.7.21.1"))), Role.ANY),
    }
    for name, (extension_id, value, role) in values.items():
        is_everywhere = extension_id in (Id.UNKNOWN, Id.POLICIES, Id.POLICY_CONSTRAINTS)
        yield Deviation(name, role, _with(Extension(extension_id, value)))
        yield Deviation(f"critical {name}", role, _with(Extension(extension_id, value, is_critical=True)), is_everywhere)

    yield Deviation("basicConstraints twice", Role.DEVICE, _twice(basic_constraints(False)), is_everywhere=True)
    yield Deviation("basicConstraints twice", Role.CA, _twice(basic_constraints(True)), is_everywhere=True)
    yield Deviation("CA:TRUE and then CA:FALSE", Role.CA, _with(basic_constraints(True), basic_constraints(False)))
    yield Deviation("CA:FALSE and then CA:TRUE", Role.CA, _with(basic_constraints(False), basic_constraints(True)))
    yield Deviation("keyUsage twice", Role.ANY, _twice(key_usage("digitalSignature", "keyCertSign", "cRLSign")))
    yield Deviation("extendedKeyUsage twice", Role.ANY, _twice(extended_key_usage("clientAuth")))
    yield Deviation("subjectAltName twice", Role.ANY, _twice(alt_names("DNS:meter.fleet.example")))
    yield Deviation("nsCertType twice", Role.ANY, _twice(netscape_type("client", "sslCA")))
    yield Deviation("certificatePolicies twice", Role.ANY, _twice(Extension(Id.POLICIES, der.sequence(der.sequence(POLICY)))))
    yield Deviation("unknown extension twice", Role.ANY, _twice(Extension(Id.UNKNOWN, der.NULL)))
    yield Deviation("subjectKeyIdentifier twice", Role.ANY, _with(Extension(Id.SUBJECT_KEY_ID, der.octets(b"second"))))
    malformed = {
        "basicConstraints": Id.BASIC_CONSTRAINTS,
        "keyUsage": Id.KEY_USAGE,
        "extendedKeyUsage": Id.EXTENDED_KEY_USAGE,
        "subjectAltName": Id.ALT_NAME,
        "nsCertType": Id.NETSCAPE_TYPE,
        "nameConstraints": Id.NAME_CONSTRAINTS,
        "cRLDistributionPoints": Id.CRL_POINTS,
        "certificatePolicies": Id.POLICIES,
    }
    for name, extension_id in malformed.items():
        yield Deviation(f"malformed {name}", Role.ANY, _with(Extension(extension_id, der.NULL)))


def _name_constraints() -> Iterator[Deviation]:
    host, mailbox = "subject:O=Example/CN=", "subject:O=Example/CN=meter/emailAddress="
    # For each constraint, the names of some devices.
    devices = {
        "DNS:fleet.example": [
            (),
            ("DNS:a.fleet.example",),
            ("DNS:fleet.example",),
            ("DNS:A.FLEET.example",),
            ("DNS:a.other.example",),
            ("DNS:otherfleet.example",),
            ("DNS:*.fleet.example",),
            ("DNS:a_b.fleet.example",),
            ("DNS:a.fleet.example", "DNS:a.other.example"),
            (f"{host}a.fleet.example",),
            (f"{host}a.other.example",),
            (f"{host}a_b.other.example",),
            (f"{host}meter 7.other.example",),
            (f"{host}a.fleet.example/CN=a.other.example",),
            (f"{host}a.other.example", "DNS:a.fleet.example"),
            (f"{host}a.fleet.example", "DNS:a.other.example"),
            (f"{host}a.other.example", "IP:192.0.2.1"),
            ("URI:mqtt://a.other.example", "email:a@other.example"),
        ],
        "DNS:.fleet.example": [("DNS:a.fleet.example",), ("DNS:fleet.example",), (f"{host}a.fleet.example",), (f"{host}fleet.example",)],
        "email:fleet.example": [
            (),
            ("email:a@fleet.example",),
            ("email:a@other.example",),
            (f"{mailbox}a@fleet.example",),
            (f"{mailbox}a@sub.fleet.example",),
            (f"{mailbox}a@other.example",),
            (f"{mailbox}a@other.example", "DNS:a.fleet.example"),
        ],
        "email:.fleet.example": [(f"{mailbox}a@fleet.example",), (f"{mailbox}a@sub.fleet.example",)],
        "email:a@fleet.example": [(f"{mailbox}a@fleet.example",), (f"{mailbox}b@fleet.example",)],
        "IP:192.0.2.0/24": [(), ("IP:192.0.2.1",), ("IP:198.51.100.1",), ("IP:2001:db8::1",), (f"{host}198.51.100.1",)],
        "URI:.fleet.example": [(), ("URI:mqtt://a.fleet.example/1",), ("URI:mqtt://a.other.example/1",), ("URI:urn:example:1",)],
        "dirName:O=Example": [(), ("subject:O=Other/CN=meter",), ("dirName:O=Other",)],
        "dirName:O=Other": [(), ("subject:O=Other/CN=meter",)],
    }
    usual = [("DNS:a.other.example",), (f"{host}a.other.example",)]
    for constraint, all_names in devices.items():
        for names in all_names:
            shown = " and ".join(names) or "no such name"
            is_everywhere = constraint == "DNS:fleet.example" and names in usual
            yield Deviation(
                f"permits {constraint}, with {shown}", Role.CA, _constraining(name_constraints([constraint]), names), is_everywhere
            )
            yield Deviation(f"excludes {constraint}, with {shown}", Role.CA, _constraining(name_constraints(excluded=[constraint]), names))
    for names in usual:
        constraints = name_constraints(["DNS:fleet.example"], is_critical=False)
        yield Deviation(f"permits DNS:fleet.example, not critical, with {names[0]}", Role.CA, _constraining(constraints, names))
    outside = b"admin.other.example"
    for form, header in {"a long tag": b"\x9f\x02", "a constructed tag": b"\xa2", "a long length": b"\x82\x81"}.items():
        names = Extension(Id.ALT_NAME, der.sequence(header + bytes([len(outside)]) + outside))
        yield Deviation(f"permits DNS:fleet.example, with another name behind {form}", Role.CA, _hiding(names))
    yield Deviation("nameConstraints", Role.DEVICE, _with(name_constraints(["DNS:fleet.example"])))


def _signatures() -> Iterator[Deviation]:
    yield Deviation("wrong signature", Role.ANY, _setting(has_wrong_signature=True), is_everywhere=True)
    for kind in ("P-224", "P-384", "P-521", "secp256k1", "brainpoolP256r1", "Ed25519", "Ed448", "RSA-1024", "RSA-2048", "RSA-PSS-2048"):
        yield Deviation(f"key {kind}", Role.ANY, _with_key(kind), is_everywhere=kind == "RSA-1024", affects_handshake=True)
    for name in ("sha1", "sha224", "sha384", "sha512"):
        yield Deviation(f"signed with ECDSA and {name}", Role.ANY, _setting(hash=name), is_everywhere=name == "sha1")
        yield Deviation(f"signed with RSA and {name}", Role.ANY, _signed_with_rsa(hash=name))
    for salt in (32, 48):
        yield Deviation(f"signed with RSA-PSS and a salt of {salt}", Role.ANY, _signed_with_rsa(salt=salt))


def _identities() -> Iterator[Deviation]:
    yield Deviation("no key identifiers", Role.ANY, _setting(has_key_id=False, authority_id=AuthorityId.ABSENT))
    for kind in (AuthorityId.KEY_AND_SERIAL, AuthorityId.WRONG_KEY, AuthorityId.WRONG_SERIAL, AuthorityId.WRONG_ISSUER):
        name = f"authorityKeyIdentifier with {kind.name.lower().replace('_', ' ')}"
        yield Deviation(name, Role.ANY, _setting(authority_id=kind), is_everywhere=kind == AuthorityId.WRONG_KEY)
    yield Deviation("issuer as PrintableString", Role.ANY, _setting(issuer_string_tag=der.PRINTABLE_STRING), is_everywhere=True)
    yield Deviation("issuer in capitals", Role.ANY, _setting(has_issuer_in_capitals=True))
    yield Deviation("empty subject", Role.DEVICE, _setting(subject=""))
    for name, serial in (("0", 0), ("negative", -5), ("of 24 bytes", 1 << 190)):
        yield Deviation(f"serial {name}", Role.ANY, _setting(serial=serial))


def _validity() -> Iterator[Deviation]:
    yield Deviation("expired", Role.ANY, _setting(years=EXPIRED), is_everywhere=True)
    yield Deviation("not yet valid", Role.ANY, _setting(years=NOT_YET_VALID), is_everywhere=True)
    yield Deviation("valid until 9999", Role.ANY, _setting(years=(2020, 9999)))
    yield Deviation("valid since 1960", Role.ANY, _setting(years=(1960, 2099)))
    yield Deviation("revoked", Role.ANY, _revoked, is_everywhere=True)
    yield Deviation("another serial is revoked", Role.ANY, _sibling_revoked, is_everywhere=True)
    yield Deviation("the list of its issuer is missing", Role.ANY, _without_list, is_everywhere=True)
    yield Deviation("revoked, but that list is missing", Role.ANY, _revoked_without_list, is_everywhere=True)
    yield Deviation("a revocation list, but no cRLSign", Role.CA, _without_crl_sign, is_everywhere=True)


def _partitions() -> Iterator[Deviation]:
    own, other, mirror = (f"http://ca.example/{name}.crl" for name in ("own", "other", "mirror"))
    compromises, other_reasons = Scope(reasons=COMPROMISES), Scope(reasons=OTHER_REASONS)
    all_points = {"no point": (), "a point": (own,), "two points": (mirror, own)}
    all_lists = {
        "the complete list": (Scope(),),
        "its partition": (Scope(own),),
        "another partition": (Scope(other),),
        "both partitions": (Scope(other), Scope(own)),
        "another partition and the complete list": (Scope(other), Scope()),
        "its partition for devices": (Scope(own, has_cas=False),),
        "a list for devices": (Scope(has_cas=False),),
        "a list for CAs": (Scope(has_devices=False),),
        "a list for CAs, and its partition for devices": (Scope(has_devices=False), Scope(own, has_cas=False)),
        "a list for CAs, and another partition for devices": (Scope(has_devices=False), Scope(other, has_cas=False)),
        "a list for some reasons": (compromises,),
        "lists for all reasons": (compromises, other_reasons),
    }
    for (named, points), (present, lists), is_revoked in itertools.product(all_points.items(), all_lists.items(), (False, True)):
        name = f"{'revoked, ' if is_revoked else ''}names {named}, with {present}"
        yield Deviation(name, Role.ANY, _partitioned(points, lists, is_revoked), is_everywhere=len(points) == 1 and not is_revoked)


# A seed first picks a group, so that the many name constraints do not crowd out the rest.
GROUPS = [
    list(group())
    for group in (_basic_constraints, _usages, _other_extensions, _name_constraints, _signatures, _identities, _validity, _partitions)
]
