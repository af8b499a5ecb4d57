"""The known differences from HAProxy. The manual has to name each of them, or for the rare ones the header of the verifier."""

import hashlib
import ssl
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from . import der
from .chain import ALL_REASONS, AuthorityId, Certificate, Chain, Scope
from .extensions import USAGES, Id, basic_constraints, crl_points, netscape_type

DOCS = Path(__file__).parents[3] / "docs"
TESTING = "contributors/testing.md"
VERIFIER = "../crates/tls/src/clients/mod.rs"
UNSUPPORTED_CURVES = ("P-224", "secp256k1", "brainpoolP256r1", "Ed448")


@dataclass(frozen=True)
class Difference:
    page: str
    # The words on that page.
    phrase: str

    def is_in_manual(self) -> bool:
        return self.phrase in " ".join((DOCS / self.page).read_text().split())


@dataclass(frozen=True)
class Tolerance(Difference):
    """Only tidegate serves the chain. OpenSSL has to accept it after the repair, so that a second fault cannot hide behind this one."""

    repair: Callable[[Chain], None]


@dataclass(frozen=True)
class Limit(Difference):
    """Only HAProxy serves the chain."""

    applies: Callable[[Chain], bool]
    # The last release serves such chains, and this one refuses them on purpose.
    is_new: bool = False
    # How tidegate's refusal has to begin, so that another one cannot hide behind this limit.
    cause: str = ""


def _has_unusual_signature(certificate: Certificate) -> bool:
    return certificate.hash == "sha224" or certificate.salt not in (None, hashlib.new(certificate.hash).digest_size)


def _has_bad_signature(certificate: Certificate) -> bool:
    return certificate.has_wrong_signature or certificate.hash == "sha1"


def _unlist_unverifiable_issuers(chain: Chain) -> None:
    for position, certificate in enumerate(chain.intermediates, 1):
        has_usable_key = certificate.signer.key.kind not in (*UNSUPPORTED_CURVES, "RSA-1024", "RSA-PSS-2048")
        is_verifiable = has_usable_key and not _has_bad_signature(certificate) and not _has_unusual_signature(certificate)
        if certificate in chain.listed and not is_verifiable:
            chain.listed = [each for each in chain.listed if each not in chain.path[position + 1 :]]


def _match_key_identifiers(chain: Chain) -> None:
    for certificate in chain.path:
        certificate.has_key_id, certificate.authority_id = True, AuthorityId.KEY
    # Version 1 has no identifiers, by which OpenSSL tells two CAs of one name apart. These extensions say the same in version 3.
    for certificate, extensions in ((chain.device, []), (chain.root, [basic_constraints(True)])):
        if certificate.version == 1 and chain.device.issuer:
            certificate.version, certificate.extensions = 3, extensions


def _rename_device(chain: Chain) -> None:
    if chain.device.issuer and chain.device.subject == chain.device.issuer.subject:
        chain.device.subject += "/OU=Device"


def _drop_unused_extensions(chain: Chain) -> None:
    for certificate in chain.path:
        certificate.extensions = [
            each for each in certificate.extensions if each.is_critical or each.id not in (Id.PROXY, Id.SUBJECT_KEY_ID)
        ]


def _pardon_root(chain: Chain) -> None:
    if chain.revoked and chain.root is not chain.device:
        chain.revoked = [each for each in chain.revoked if each is not chain.root]


def _allow_signing_lists(chain: Chain) -> None:
    for certificate in chain.path[1:] or chain.path:
        usage = certificate.extension(Id.KEY_USAGE)
        if chain.revoked is not None and usage and usage.value != der.NULL and len(usage.value) > 3:
            with_lists = replace(usage, value=der.flags(usage.value[3] | USAGES["cRLSign"]))
            certificate.extensions = [with_lists if each is usage else each for each in certificate.extensions]


def _drop_lists_of_pinned(chain: Chain) -> None:
    lists = () if chain.device.signer in chain.without_list else chain.device.signer.lists
    is_revoked = chain.device in (chain.revoked or []) and any(scope.includes(chain.device) for scope in lists)
    if chain.device in chain.listed and not is_revoked:
        chain.revoked = None


def _name_all_points(chain: Chain) -> None:
    for certificate in chain.path[:-1]:
        points = [scope.point for scope in certificate.signer.lists if scope.point]
        if points and not certificate.extension(Id.CRL_POINTS):
            certificate.put(crl_points(*points))


def _merge_reasons(chain: Chain) -> None:
    for certificate in chain.path[1:]:
        if sum(scope.reasons for scope in certificate.lists if scope.reasons != ALL_REASONS) == ALL_REASONS:
            certificate.lists = (Scope(),)


def _give_root_a_partition(chain: Chain) -> None:
    root, point = chain.root, "http://ca.example/root.crl"
    points = root.extension(Id.CRL_POINTS)
    if root.lists != (Scope(),) and root is not chain.device and (points is None or points.value != der.NULL):
        root.put(crl_points(point))
        root.lists += (Scope(point),)


def _in_path(is_unusual: Callable[[Certificate], bool]) -> Callable[[Chain], bool]:
    return lambda chain: any(map(is_unusual, chain.path))


def _below_root(is_unusual: Callable[[Certificate], bool]) -> Callable[[Chain], bool]:
    return lambda chain: any(map(is_unusual, chain.path[:-1] or chain.path))


def _is_marked_as_ca(chain: Chain) -> bool:
    constraints = chain.device.extension(Id.BASIC_CONSTRAINTS)
    return constraints is not None and constraints.value == basic_constraints(True).value


def _has_critical_policy_rule(certificate: Certificate) -> bool:
    """OpenSSL knows these, and ignores them unless a program asks for policies. HAProxy does not ask."""
    extensions = map(certificate.extension, (Id.POLICY_CONSTRAINTS, Id.POLICY_MAPPINGS, Id.INHIBIT_ANY_POLICY))
    return any(extension and extension.is_critical for extension in extensions)


def _has_intermediate_of_other_type(chain: Chain) -> bool:
    types = [each.extension(Id.NETSCAPE_TYPE) for each in chain.intermediates]
    return any(each and each.is_critical and each.value != netscape_type("sslCA").value for each in types)


def _has_bad_self_signature(chain: Chain) -> bool:
    return chain.device.issuer is None and _has_bad_signature(chain.device)


def _has_root_without_ca_flag(chain: Chain) -> bool:
    is_unmarked = all(chain.root.extension(mark) is None for mark in (Id.BASIC_CONSTRAINTS, Id.KEY_USAGE))
    return chain.root is not chain.device and chain.root.version == 3 and is_unmarked


def _lists_malformed_ca_among_others(chain: Chain) -> bool:
    read = (Id.BASIC_CONSTRAINTS, Id.KEY_USAGE, Id.EXTENDED_KEY_USAGE, Id.ALT_NAME, Id.NAME_CONSTRAINTS, Id.CRL_POINTS)
    values = [[each.value for each in ca.extensions if each.id == wanted] for ca in chain.listed if ca.version == 3 for wanted in read]
    return len(chain.listed) > 1 and any(len(each) > 1 or der.NULL in each for each in values)


def _lists_ca_without_list(chain: Chain) -> bool:
    """Only the CAs of the path get lists."""
    return chain.revoked is not None and any(each not in chain.path[1:] or each in chain.without_list for each in chain.listed)


def _is_broker_without_name(chain: Chain) -> bool:
    names = chain.device.extension(Id.ALT_NAME)
    return chain.is_of_broker and (names is None or names.value == der.NULL)


def _is_broker_with_p521_and_tls_1_2(chain: Chain) -> bool:
    return chain.is_of_broker and chain.device.key.kind == "P-521" and chain.tls == ssl.TLSVersion.TLSv1_2


# These need no repair. verdict.py asks OpenSSL in another way for them.
PARTIAL_CHAIN = Difference(TESTING, "has an intermediate without its root")
PINNED_BROKER = Difference("certificates.md", "`ca` can also contain the brokers' own certificates")
OTHER_PATH = Difference(TESTING, "One valid path is enough")

TOLERANCES = (
    Tolerance(TESTING, "the key identifiers in its chain are missing or do not match", _match_key_identifiers),
    Tolerance(TESTING, "has the same name as its CA", _rename_device),
    Tolerance(TESTING, "an extension that tidegate does not use", _drop_unused_extensions),
    Tolerance(TESTING, "revokes the root's own serial number", _pardon_root),
    Tolerance(TESTING, "has signed its revocation list without `cRLSign`", _allow_signing_lists),
    Tolerance(TESTING, "A pinned certificate has no revocation list", _drop_lists_of_pinned),
    Tolerance(TESTING, "split by the reasons for a revocation", _merge_reasons),
    Tolerance(TESTING, "A certificate names no distribution point", _name_all_points),
    Tolerance(TESTING, "A root's own lists leave out the root itself", _give_root_a_partition),
    Tolerance(TESTING, "without a signature of that root which tidegate can verify", _unlist_unverifiable_issuers),
)

LIMITS = (
    Limit("certificates.md", "is marked as a CA", _is_marked_as_ca),
    Limit("certificates.md", "an unknown critical extension", _below_root(_has_critical_policy_rule)),
    Limit(VERIFIER, "critical `nsCertType` lacks `sslCA`", _has_intermediate_of_other_type),
    Limit("certificates.md", "an RSA-PSS key", _in_path(lambda each: each.key.kind.startswith("RSA-PSS"))),
    Limit(
        "certificates.md", "another curve than P-256, P-384, P-521 and Ed25519", _in_path(lambda each: each.key.kind in UNSUPPORTED_CURVES)
    ),
    Limit(VERIFIER, "SHA-224 or an unusual RSA-PSS salt", _below_root(_has_unusual_signature)),
    Limit(VERIFIER, "a certificate of X.509 v2", _below_root(lambda each: each.version == 2)),
    Limit(VERIFIER, "a date before 1970", _below_root(lambda each: each.years[0] < 1970)),
    Limit(VERIFIER, "a listed device's own signature is invalid or made with SHA-1", _has_bad_self_signature),
    Limit(VERIFIER, "has a repeated or malformed standard extension", _lists_malformed_ca_among_others, cause="does not start"),
    Limit(VERIFIER, "only its `nsCertType` marks it as a CA", _has_root_without_ca_flag),
    Limit("access-control.md", "If a CA in `client_ca` has no list", _lists_ca_without_list, cause="does not start"),
    Limit("certificates.md", "because the common name is ignored", _is_broker_without_name),
    Limit("certificates.md", "A broker with a P-521 key needs TLS 1.3", _is_broker_with_p521_and_tls_1_2),
)

DIFFERENCES = (PARTIAL_CHAIN, PINNED_BROKER, OTHER_PATH, *TOLERANCES, *LIMITS)
