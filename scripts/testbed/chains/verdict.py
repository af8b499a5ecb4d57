"""The rule that tidegate has to keep with each chain: it does what HAProxy does, unless the difference is a known one."""

import copy
import enum
import subprocess
from dataclasses import dataclass, replace

from .chain import Chain
from .differences import LIMITS, OTHER_PATH, PARTIAL_CHAIN, PINNED_BROKER, TOLERANCES, Difference
from .pki import Files, Pki
from .servers import Outcome

# X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT: the path has reached a trusted certificate, but no root.
NO_ROOT = "error 2 at"


@dataclass(frozen=True)
class Result:
    chain: Chain
    files: Files
    haproxy: Outcome
    tidegate: Outcome
    released: Outcome | None = None


class Fault(enum.StrEnum):
    GETS_IN = "only tidegate serves it"
    LOST = "HAProxy and RELEASED serve it, and this binary does not"
    REFUSED = "only HAProxy serves it"


def fault(result: Result) -> Fault | None:
    if result.tidegate.is_served == result.haproxy.is_served:
        return None
    if result.tidegate.is_served:
        return Fault.GETS_IN
    return Fault.LOST if result.released and result.released.is_served else Fault.REFUSED


def difference(result: Result, pki: Pki) -> Difference | None:
    """Returns the known difference that excuses its fault."""
    limits = (limit for limit in LIMITS if limit.applies(result.chain) and result.tidegate.cause.startswith(limit.cause))
    match fault(result):
        case Fault.GETS_IN:
            return _tolerance(result.chain, pki)
        case Fault.REFUSED:
            return next(limits, None)
        case Fault.LOST:
            return next((limit for limit in limits if limit.is_new), None)
    return None


def _tolerance(original: Chain, pki: Pki) -> Difference | None:
    """Makes one repair after the other, and returns the one after which OpenSSL accepts the chain."""
    chain = copy.deepcopy(original)
    if chain.is_of_broker and chain.device in chain.listed and chain.device.years[0] < 2021 < chain.device.years[1]:
        return PINNED_BROKER
    if _is_good_without_root(chain, pki):
        return PARTIAL_CHAIN
    files = pki.files(chain)
    for tolerance in TOLERANCES:
        tolerance.repair(chain)
        before, files = files, pki.files(chain)
        if files != before and (not _objection(files) or _is_good_without_root(chain, pki)):
            return tolerance
    return OTHER_PATH if _has_other_good_path(chain, pki) else None


def _is_good_without_root(chain: Chain, pki: Pki) -> bool:
    """Whether the chain ends at a listed intermediate whose root is not listed, and is good up to there."""
    anchor = next((each for each in chain.intermediates if each in chain.listed), None)
    if anchor is None or any(each in (chain.revoked or []) for each in chain.path[: chain.path.index(anchor)]):
        return False
    if any(each in chain.without_list for each in chain.path[1 : chain.path.index(anchor) + 1]):
        return False
    if chain.revoked is not None and not all(each.is_covered for each in chain.path[: chain.path.index(anchor)]):
        return False
    # OpenSSL would demand a list from the missing root, too.
    files = pki.files(replace(chain, revoked=None))
    return NO_ROOT in _objection(files) and not _objection(files, "-partial_chain")


def _has_other_good_path(chain: Chain, pki: Pki) -> bool:
    """Of two certificates for one key, OpenSSL only tries the first that it finds."""
    known = [*chain.listed, *chain.sent]
    for left_out in known:
        if any(other is not left_out and other.key == left_out.key for other in known):
            listed = [each for each in chain.listed if each is not left_out]
            sent = [each for each in chain.sent if each is not left_out]
            if listed and not _objection(pki.files(replace(chain, listed=listed, sent=sent))):
                return True
    return False


def _objection(files: Files, *options: str) -> str:
    """Returns why OpenSSL refuses the chain with HAProxy's settings, or nothing if it accepts it."""
    purpose = "sslserver" if files.is_of_broker else "sslclient"
    command = ["openssl", "verify", *options, "-purpose", purpose, "-auth_level", "2", "-trusted", files.trust.client_ca]
    command += ["-crl_check_all", "-CRLfile", files.trust.crl] if files.trust.crl else []
    command += ["-untrusted", files.others] if files.others else []
    result = subprocess.run([*command, files.certificates], capture_output=True, text=True, check=False)
    return "" if result.returncode == 0 else f"status {result.returncode}: {result.stdout}{result.stderr}"
