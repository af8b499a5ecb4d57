"""The rules that tidegate has to keep with each device, and the exceptions to them."""

import enum
from collections.abc import Callable
from dataclasses import dataclass

from .libraries import MBEDTLS_2, OPENSSL, WOLFSSL
from .matrix import Fate, Result
from .servers import Setup


class Fault(enum.StrEnum):
    """The worst comes first."""

    LOST = "RELEASED serves it, and this binary does not"
    MODERN_REFUSED = "a modern device that HAProxy serves is refused"
    COST_OF_LEGACY_POOL = "it is served by default, and refused with legacy_pool"
    NOT_PASSED_ON = "an old device that the broker serves is refused despite legacy_pool"
    NEEDLESSLY_PASSED_ON = "it is passed on, although it is modern or served by default"


@dataclass(frozen=True)
class Violation:
    fault: Fault
    setup: Setup


@dataclass(frozen=True)
class KnownException:
    reason: str
    applies: Callable[[Result], bool]
    # It depends on the length of a signature, so it may strike with legacy_pool and not without.
    is_by_chance: bool = False


def _has_chain_above_record_size_max(result: Result) -> bool:
    limit = result.combination.listener.record_size_max
    return result.combination.library is MBEDTLS_2 and limit is not None and result.chain_bytes > limit


def _keeps_small_records_of_former_session(result: Result) -> bool:
    combination = result.combination
    has_asked = combination.library is OPENSSL and combination.settings.fragment is not None and combination.comes_from_haproxy
    return has_asked and result.outcomes[Setup.DEFAULT].device_error == "dialogue: internal error"


def _has_unsupported_certificate(result: Result) -> bool:
    return result.combination.settings.certificate in ("marked-as-ca", "signed-with-sha224", "signed-with-pss-longest-salt", "rsa-pss-key")


def _meets_a_cut_header(result: Result) -> bool:
    combination = result.combination
    has_small_records = combination.settings.fragment is not None or combination.listener.record_size_max is not None
    errors = [result.outcomes[setup].device_error for setup in (Setup.DEFAULT, Setup.LEGACY)]
    is_cut = any(error.startswith(("handshake: -404", "handshake: -310")) for error in errors)
    return combination.library is WOLFSSL and has_small_records and is_cut


# Each of these excuses a refusal of a device that RELEASED does not serve either.
EXCEPTIONS = (
    KnownException(
        "record_size_max is below the size of the certificates, so their message has to be split, and Mbed TLS 2 cannot join it",
        _has_chain_above_record_size_max,
    ),
    KnownException(
        "rustls cannot confirm max_fragment_length. OpenSSL keeps the small buffer of a session with HAProxy, and fails at a large message",
        _keeps_small_records_of_former_session,
    ),
    KnownException(
        "webpki refuses a CA's certificate for a client, and has no algorithm for SHA-224, RSA-PSS keys and other salts",
        _has_unsupported_certificate,
    ),
    KnownException(
        "an encrypted record ends inside the header of a handshake message, which wolfSSL cannot join",
        _meets_a_cut_header,
        is_by_chance=True,
    ),
)


def violation(result: Result) -> Violation | None:
    """Returns the worst one."""
    for former, setup in ((Setup.RELEASED, Setup.DEFAULT), (Setup.RELEASED_LEGACY, Setup.LEGACY)):
        if result.is_served(former) and not result.is_served(setup):
            return Violation(Fault.LOST, setup)
    is_modern = result.lack is None
    if is_modern and result.is_served(Setup.HAPROXY) and not result.is_served(Setup.DEFAULT):
        return Violation(Fault.MODERN_REFUSED, Setup.DEFAULT)
    if result.is_served(Setup.DEFAULT) and not result.is_served(Setup.LEGACY):
        return Violation(Fault.COST_OF_LEGACY_POOL, Setup.LEGACY)
    if not is_modern and result.is_served(Setup.BROKER) and not result.is_served(Setup.LEGACY):
        return Violation(Fault.NOT_PASSED_ON, Setup.LEGACY)
    if (is_modern or result.is_served(Setup.DEFAULT)) and result.outcomes[Setup.LEGACY].fate == Fate.PASSED_ON:
        return Violation(Fault.NEEDLESSLY_PASSED_ON, Setup.LEGACY)
    return None


def exception(result: Result) -> KnownException | None:
    """Returns the exception that excuses its violation."""
    found = violation(result)
    if found is None or found.fault not in (Fault.MODERN_REFUSED, Fault.COST_OF_LEGACY_POOL):
        return None
    possible = [known for known in EXCEPTIONS if known.is_by_chance or found.fault == Fault.MODERN_REFUSED]
    return next((known for known in possible if known.applies(result)), None)


def has_failed(result: Result) -> bool:
    return violation(result) is not None and exception(result) is None
