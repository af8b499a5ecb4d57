"""How the certificates of a chain are related, and which of them are in client_ca or are sent. Each function returns a new chain."""

from collections.abc import Callable, Iterator
from functools import partial

from .chain import EXPIRED, NOT_YET_VALID, VALID, AuthorityId, Certificate, Chain, Key, authority, device, ordinary
from .extensions import Id, alt_names, basic_constraints, key_usage, name_constraints

Arrangement = Callable[[], Chain]


def shared(intermediates: int, listed: str, sent: str) -> Chain:
    """Each digit is a position in the path: 0 is the device, 1 its issuer, and so on."""
    chain = ordinary(intermediates)
    chain.listed = [chain.path[int(digit)] for digit in listed]
    chain.sent = [chain.path[int(digit)] for digit in sent]
    return chain


def self_signed() -> Chain:
    own = device("meter")
    return Chain(own, listed=[own], sent=[])


def _sharings() -> Iterator[tuple[str, Arrangement]]:
    for count in (0, 1, 2, 3):
        yield f"{count} intermediates", partial(ordinary, count)
    for name, sharing in {
        "the root is sent too": (1, "2", "12"),
        "the intermediate is not sent": (1, "2", ""),
        "one of two intermediates is not sent": (2, "3", "1"),
        "sent in reverse order": (3, "4", "4321"),
        "sent twice": (1, "2", "011"),
        "the intermediate is listed and sent": (1, "12", "1"),
        "the intermediate is listed and not sent": (1, "21", ""),
        "the upper intermediate is listed too": (2, "23", "1"),
        "the lower intermediate is listed too, and the upper one is sent": (2, "13", "12"),
        "all intermediates are listed": (3, "1234", ""),
        "only the intermediate is listed": (1, "1", ""),
        "only the intermediate is listed, and all is sent": (1, "1", "12"),
        "only the upper intermediate is listed": (2, "2", "1"),
        "only two intermediates are listed": (2, "12", ""),
        "only the device of a CA is listed": (0, "0", ""),
        "only the device of a CA is listed, and the root is sent": (0, "0", "1"),
        "the device is listed with its root": (0, "01", ""),
        "the device is listed with its whole chain": (1, "012", ""),
    }.items():
        yield name, partial(shared, *sharing)
    yield "a self-signed device is listed", self_signed


def _as_form(certificate: Certificate, form: str) -> None:
    """The forms in which tools make the certificate of a device."""
    certificate.drop(Id.BASIC_CONSTRAINTS, Id.EXTENDED_KEY_USAGE)
    if form == "version 1":
        certificate.version = 1
    if form.startswith("CA:"):
        certificate.put(basic_constraints(form.startswith("CA:TRUE")))
    if form.endswith("digitalSignature"):
        certificate.put(key_usage("digitalSignature"))
    if form.endswith("keyCertSign"):
        certificate.put(key_usage("digitalSignature", "keyCertSign"))


def _device_signs(base: Arrangement, form: str, what: str | None) -> Chain:
    chain = base()
    signer = chain.device
    _as_form(signer, form)
    if what is None:
        return chain
    chain.device = device("admin", signer, serial=11)
    if "same subject" in what:
        chain.device.subject = signer.subject
    if "same key" in what:
        chain.device.key = signer.key
    if "no key identifiers" in what:
        chain.device.has_key_id, chain.device.authority_id = False, AuthorityId.ABSENT
    if "sends both" in what:
        chain.sent = [signer, *chain.sent]
    if "through a CA" in what:
        chain.device.issuer = authority("Own CA", signer, serial=12)
        chain.sent = [chain.device.issuer, *chain.sent]
    return chain


def _forgeries() -> Iterator[tuple[str, Arrangement]]:
    forms = ["CA:FALSE", "no basicConstraints", "version 1", "CA:TRUE"]
    forms += ["CA:FALSE and keyCertSign", "only keyCertSign", "only digitalSignature", "CA:TRUE and digitalSignature"]
    others = ["another name", "another name and sends both", "another name through a CA", "the same subject"]
    others += ["the same subject with no key identifiers", "the same key", "the same subject and the same key"]
    bases = {
        "a listed self-signed device": (self_signed, others),
        "a device that is listed with its whole chain": (partial(shared, 1, "012", ""), others[:4]),
        "a device of a CA that is listed alone": (partial(shared, 0, "0", ""), others[:2]),
        "a device of a listed root": (partial(ordinary, 0), others[1:2]),
    }
    for who, (base, signed) in bases.items():
        for form in forms:
            yield f"{who}, with {form}", partial(_device_signs, base, form, None)
            for what in signed:
                yield f"{who}, with {form}, signs {what}", partial(_device_signs, base, form, what)


def _path_length(listed: str, position: int, length: int) -> Chain:
    chain = shared(2, listed, "12")
    chain.path[position].put(basic_constraints(True, length))
    return chain


def _self_issued(length: int, is_listed: bool, has_key_ids: bool) -> Chain:
    """A CA has a new key, which its old one has signed. That does not count for pathlen (RFC 5280 §6.1.4 l)."""
    chain = ordinary(2)
    new, old = chain.intermediates
    new.subject = old.subject
    old.put(basic_constraints(True, 0))
    chain.root.put(basic_constraints(True, length))
    if is_listed:
        chain.listed += [old, new]
    if not has_key_ids:
        new.authority_id = chain.device.authority_id = AuthorityId.ABSENT
    return chain


def _root_rolled_over(length: int) -> Chain:
    chain = ordinary(1)
    chain.path[1].subject = chain.root.subject
    chain.root.put(basic_constraints(True, length))
    return chain


def _path_lengths() -> Iterator[tuple[str, Arrangement]]:
    for listing, listed in (("the root", "3"), ("all CAs", "123"), ("the root and the upper one", "23"), ("only the upper one", "2")):
        for place, position in (("the upper one", 2), ("the root", 3)):
            for length in range(position):
                name = f"two intermediates, pathlen {length} at {place}, {listing} listed"
                yield name, partial(_path_length, listed, position, length)
    for length in (0, 1, 2):
        yield f"a self-issued intermediate, pathlen {length} at the root", partial(_self_issued, length, False, True)
        yield f"a listed self-issued intermediate, pathlen {length} at the root", partial(_self_issued, length, True, True)
    yield "a self-issued intermediate without authorityKeyIdentifier", partial(_self_issued, 2, False, False)
    for length in (0, 1):
        yield f"a root with pathlen {length} signs its new key", partial(_root_rolled_over, length)


def _renewed(position: int, where: str, years: tuple[int, int], has_same_key: bool, is_first: bool) -> Chain:
    """The device's own CA is valid, and has a twin."""
    chain = shared(1, "12" if where == "listed" else "2", "1" if where != "listed" else "")
    own = chain.path[position]
    twin = own.twin(years=years, key=own.key if has_same_key else Key("successor"))
    certificates = chain.sent if where == "sent" else chain.listed
    certificates.insert(0 if is_first else len(certificates), twin)
    return chain


def _listed_twin_differs(listed_years: tuple[int, int], sent_years: tuple[int, int]) -> Chain:
    chain = ordinary(1)
    chain.sent[0].years = sent_years
    chain.listed.append(chain.sent[0].twin(years=listed_years))
    return chain


def _sent_root_differs(listed_years: tuple[int, int], sent_years: tuple[int, int]) -> Chain:
    chain = ordinary(0)
    chain.root.years = listed_years
    chain.sent.append(chain.root.twin(years=sent_years))
    return chain


def _cross_signed(listed: str, old_years: tuple[int, int]) -> Chain:
    """The device also sends its root as an older root has signed it."""
    chain = ordinary(1)
    old = authority("Old Root")
    old.years = old_years
    chain.sent.append(chain.root.twin(issuer=old))
    chain.listed = {"old": [old], "new": [chain.root], "both": [old, chain.root]}[listed]
    return chain


def _renewals() -> Iterator[tuple[str, Arrangement]]:
    states = {"valid": VALID, "expired": EXPIRED, "not yet valid": NOT_YET_VALID}
    for place, position, where in (("root", 2, "root"), ("sent intermediate", 1, "sent"), ("listed intermediate", 1, "listed")):
        for state, years in states.items():
            for key, has_same_key in (("the same", True), ("another", False)):
                for order, is_first in (("before", True), ("after", False)):
                    name = f"{order} the {place} stands its twin with {key} key, {state}"
                    yield name, partial(_renewed, position, where, years, has_same_key, is_first)
    for listed, sent in (("valid", "expired"), ("expired", "valid"), ("not yet valid", "valid")):
        yield f"the listed intermediate is {listed}, its sent twin {sent}", partial(_listed_twin_differs, states[listed], states[sent])
        yield f"the listed root is {listed}, its sent twin {sent}", partial(_sent_root_differs, states[listed], states[sent])
    for listed in ("old", "new", "both"):
        for state in ("valid", "expired"):
            yield f"cross-signed, {listed} listed, the old root {state}", partial(_cross_signed, listed, states[state])


def _foreign(intermediates: int, has_same_name: bool, is_sent: bool) -> Chain:
    chain = ordinary(intermediates)
    chain.listed = [chain.root.twin(key=Key("successor")) if has_same_name else authority("Old Root")]
    if is_sent:
        chain.sent.append(chain.root)
    return chain


def _foreign_self_signed(has_same_key: bool) -> Chain:
    chain = self_signed()
    chain.listed = [chain.device.twin() if has_same_key else chain.device.twin(key=Key("admin"))]
    return chain


def _with_strangers(count: int) -> Chain:
    chain = ordinary(1)
    chain.sent[:0] = [authority("Old Root").twin(subject=f"CN=Stranger {number}") for number in range(count)]
    return chain


def _intermediate_outside(constraint: str, subject: str, alt_name: str | None, listed: str) -> Chain:
    chain = shared(1, listed, "1")
    chain.root.put(name_constraints([constraint]))
    chain.path[1].subject = subject
    if alt_name:
        chain.path[1].put(alt_names(alt_name))
    return chain


def _strangers() -> Iterator[tuple[str, Arrangement]]:
    for count in (0, 1):
        yield f"a foreign root, {count} intermediates", partial(_foreign, count, False, False)
        yield f"a foreign root that is sent, {count} intermediates", partial(_foreign, count, False, True)
        yield f"a foreign root of the same name, {count} intermediates", partial(_foreign, count, True, False)
        yield f"a foreign root of the same name that is sent, {count} intermediates", partial(_foreign, count, True, True)
    yield "a self-signed device has the name of a listed one", partial(_foreign_self_signed, False)
    yield "a self-signed device has the name and the key of a listed one", partial(_foreign_self_signed, True)
    for count in (1, 5):
        yield f"{count} unrelated certificates are sent first", partial(_with_strangers, count)
    for what, listed in (("a sent", "2"), ("a listed", "12")):
        for name, fields in {
            "subjectAltName": ("DNS:fleet.example", "CN=Issuing", "DNS:ca.other.example"),
            "common name": ("DNS:fleet.example", "CN=ca.other.example", None),
            "emailAddress": ("email:fleet.example", "CN=Issuing/emailAddress=ca@other.example", None),
        }.items():
            yield f"the {name} of {what} intermediate is outside the root's constraint", partial(_intermediate_outside, *fields, listed)


def _root_of_version_1_rolled_over() -> Chain:
    chain = _root_rolled_over(0)
    chain.root.version = 1
    return chain


def _device_of_version_1_below_twins() -> Chain:
    chain = _renewed(2, "root", VALID, False, True)
    chain.device.version, chain.device.issuer, chain.sent = 1, chain.root, []
    return chain


def _beside_malformed_root() -> Chain:
    chain = ordinary(1)
    chain.listed.append(authority("Old Root"))
    chain.listed[-1].put(basic_constraints(True), basic_constraints(True))
    return chain


def _beside_root_without_list() -> Chain:
    chain = ordinary(1)
    chain.listed.append(authority("Old Root"))
    chain.revoked = []
    return chain


# The seeds do not draw from these, because they reach such chains through deviations.
COMBINATIONS = {
    "a root of version 1 signs its new key": _root_of_version_1_rolled_over,
    "a device of version 1, and two roots of one name": _device_of_version_1_below_twins,
    "another listed root has basicConstraints twice": _beside_malformed_root,
    "another listed root has no revocation list": _beside_root_without_list,
}
SHARINGS = dict(_sharings())
GROUPS = [SHARINGS, dict(_forgeries()), dict(_path_lengths()), dict(_renewals()), dict(_strangers())]
