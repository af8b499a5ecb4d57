"""A device and the listener that it connects to, made from a seed. A seed means the same whichever libraries are installed."""

import random
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

from .libraries import BEARSSL, LIBRARIES, Library
from .pki import ODD_DEVICES, ORDINARY_DEVICES, SERVER_ADDRESS, SERVER_NAME, Chain, Key
from .settings import Resume, Settings, Version, is_of_tls_1_3

RECORD_SIZES = (512, 1024, 2048, 4096)
VERSION_RANGES = (
    *[(Version.TLS_1_2, Version.TLS_1_2)] * 5,
    *[(Version.TLS_1_3, Version.TLS_1_3)] * 2,
    *[(Version.TLS_1_0, Version.TLS_1_2)] * 2,
    (Version.TLS_1_0, Version.TLS_1_3),
    (Version.TLS_1_0, Version.TLS_1_1),
)
# The last one is of a device that was made for a cloud.
ALPN_LISTS = (*[("mqtt",)] * 4, *[("x-amzn-mqtt-ca", "mqtt")] * 2, ("x-amzn-mqtt-ca",))


@dataclass(frozen=True)
class Listener:
    key: Key
    chain: Chain
    has_client_ca: bool = False
    # Only tidegate has it. The others keep their defaults.
    record_size_max: int | None = None

    def __str__(self) -> str:
        text = f"key={self.key} chain={self.chain}" + " client_ca" * self.has_client_ca
        return f"{text} record_size_max={self.record_size_max}" if self.record_size_max else text


@dataclass(frozen=True)
class Combination:
    seed: int
    library: Library
    settings: Settings
    listener: Listener
    # Its first connection goes to another HAProxy, so it comes with a session that no server knows.
    comes_from_haproxy: bool = False

    def __str__(self) -> str:
        origin = ", with a session of HAProxy" * self.comes_from_haproxy
        return f"{self.library.name}: {self.settings}{origin}; listener: {self.listener}"

    @property
    def has_defaults(self) -> bool:
        """Whether both sides have only the settings that every application or operator makes."""
        is_ordinary = self.settings.certificate in (None, *ORDINARY_DEVICES) and self.settings.sni != SERVER_ADDRESS
        rest = replace(self.settings, certificate=None, sni=None, resume=None)
        return is_ordinary and rest == Settings() and self.listener.record_size_max is None


def generate(seed: int) -> Combination:
    rng = random.Random(seed)
    library = LIBRARIES[seed % len(LIBRARIES)]
    key, chain = rng.choice(list(Key)), rng.choice(list(Chain))
    if rng.random() < 0.2:
        certificate = rng.choice([None, None, *ORDINARY_DEVICES])
        settings = Settings(sni=rng.choice([None, SERVER_NAME]), resume=rng.choice([None, Resume.TICKET]), certificate=certificate)
        return Combination(seed, library, settings, Listener(key, chain, certificate is not None))
    settings = _settings(rng, library, key)
    listener = Listener(key, chain, settings.certificate is not None, rng.choice(RECORD_SIZES) if rng.random() < 0.15 else None)
    return Combination(seed, library, settings, listener, comes_from_haproxy=settings.resume is not None and rng.random() < 0.3)


def _settings(rng: random.Random, library: Library, key: Key) -> Settings:
    """Each setting is changed rarely enough that most devices can still connect to something."""
    # Without common groups, only the key exchange by RSA is left, and TLS 1.3 lacks that.
    rare_hellos = _rare_hellos(library) if key == Key.RSA and rng.random() < 0.25 else []
    versions = _versions(rng, library) if rng.random() < 0.5 else None
    if rare_hellos:
        versions = (Version.TLS_1_2, Version.TLS_1_2)
    settings = Settings(
        versions=versions,
        suites=_suites(rng, library, versions or (library.version_min, library.version_max), key) if rng.random() < 0.4 else None,
        groups=_groups(rng, library, key) if rng.random() < 0.35 else None,
        hashes=_some(rng, library.hashes, 2) if library.hashes and rng.random() < 0.2 else None,
        fragment=rng.choice(RECORD_SIZES) if library.can_ask_for_small_records and rng.random() < 0.25 else None,
        sni=rng.choice([None, SERVER_NAME, SERVER_NAME, SERVER_ADDRESS if library.can_send_address_as_sni else None]),
        alpn=rng.choice(ALPN_LISTS) if rng.random() < 0.2 else None,
        resume=rng.choice([None, Resume.TICKET, Resume.TICKET, Resume.ID]),
        certificate=rng.choice(list(rng.choice([ORDINARY_DEVICES, ODD_DEVICES]))) if rng.random() < 0.3 else None,
    )
    if rare_hellos:
        settings = replace(settings, **rng.choice(rare_hellos))
    return _with_one_set_of_hashes(settings) if library is BEARSSL and settings.hashes else settings


def _rare_hellos(library: Library) -> list[dict[str, Any]]:
    """Returns changes of the settings."""
    changes: list[dict[str, Any]] = [{"groups": (name,)} for name in library.groups if name in ("secp256k1", "brainpoolP256r1")]
    if library.can_omit_groups:
        changes.append({"groups": ()})
    if library.can_send_sslv2_hello:
        changes.append({"sslv2_hello": True})
    return changes


def _versions(rng: random.Random, library: Library) -> tuple[Version, Version]:
    clamped = [(max(low, library.version_min), min(high, library.version_max)) for low, high in VERSION_RANGES]
    return rng.choice([(low, high) for low, high in clamped if low <= high])


def _suites(rng: random.Random, library: Library, versions: tuple[Version, Version], key: Key) -> tuple[str, ...]:
    """Returns suites for each of the versions. One of those before TLS 1.3 fits the key."""
    low, high = versions
    suites: list[str] = []
    if high == Version.TLS_1_3:
        suites += _some(rng, [name for name in library.suites if is_of_tls_1_3(name)], 3)
    if low < Version.TLS_1_3:
        older = [name for name in library.suites if not is_of_tls_1_3(name) and (high >= Version.TLS_1_2 or name.endswith("_SHA"))]
        suites.append(rng.choice([name for name in older if ("ECDSA" in name) != (key == Key.RSA)]))
        suites += rng.sample(older, rng.randint(0, 2))
    rng.shuffle(suites)
    return tuple(dict.fromkeys(suites))


def _groups(rng: random.Random, library: Library, key: Key) -> tuple[str, ...]:
    groups = _some(rng, library.groups, 2)
    # Before TLS 1.3, the groups also say which keys the device can verify.
    if key != Key.RSA and rng.random() < 0.7:
        groups += ("secp256r1" if key == Key.P256 else "secp384r1",)
    return tuple(dict.fromkeys(groups))


def _with_one_set_of_hashes(settings: Settings) -> Settings:
    """BearSSL has the same hashes for signatures, suites and the transcript."""
    hashes = tuple(dict.fromkeys((*(settings.hashes or ()), "SHA256")))
    endings = tuple("_SHA" if name == "SHA1" else name for name in hashes)
    suites = [name for name in settings.suites or BEARSSL.suites if not is_of_tls_1_3(name) and name.endswith((*endings, "CCM", "CCM_8"))]
    return replace(settings, hashes=hashes, suites=tuple(suites)) if suites else replace(settings, hashes=None)


def _some(rng: random.Random, names: Sequence[str], count_max: int) -> tuple[str, ...]:
    return tuple(rng.sample(names, rng.randint(1, count_max)))
