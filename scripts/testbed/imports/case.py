"""A configuration of another proxy, and what a client has to know to connect to it."""

import random
from dataclasses import dataclass, field

# The old host and the new one each have an address in the inner network, and a public one.
OLD_INNER, OLD_PUBLIC = "10.77.0.1", "203.0.113.8"
NEW_INNER, NEW_PUBLIC = "10.99.0.5", "203.0.113.9"
WILDCARD = "0.0.0.0"

# Clients connect from these addresses, or name them in a PROXY header.
SOURCES = ("10.77.8.1", "10.77.8.130", "10.77.9.1", "10.77.9.2", "10.78.0.1")
RANGES = ("10.77.8.0/24", "10.77.8.128/25", "10.77.8.0/23", "10.77.9.0/30", "10.77.0.0/16", "10.77.9.1", "10.77.8.1", "10.78.0.1")

SERVER_NAMES = ("a.example", "b.example", "x.iot.example", "y.x.iot.example", "iot.example")
CIPHER_LISTS = (
    "HIGH:!aNULL:!MD5",
    "HIGH:!AES128",
    "ECDHE+AESGCM",
    "ECDHE-ECDSA-AES256-GCM-SHA384:ECDHE-RSA-AES256-GCM-SHA384",
    "EECDH+CHACHA20:EECDH+AES256:!SHA1",
    "ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-ECDSA-AES128-SHA",
)

POOLS = (1, 2, 3)

# The number of a host with two nodes. The one on port 1883 has stopped, and the one on 1884 runs.
SHARED_HOST = 3
# The brokers have WebSocket there, too.
UNUSUAL_PORT = 8080


def broker_host(pool: int, number: int = 1, *, expects_header: bool = False, is_local: bool = False) -> str:
    """`is_local`: only the old host reaches it."""
    return f"{127 if is_local else 10}.77.{pool}.{number + 100 * expects_header}"


@dataclass(frozen=True)
class Port:
    number: int
    tls: bool = False
    # The path of its WebSocket.
    path: str | None = None
    # Some or all of its clients have to send a PROXY header.
    header: bool = False
    limited: bool = False


@dataclass
class Case:
    # The first one is the configuration.
    files: dict[str, str]
    ports: list[Port]
    # Set for the original, but not for the import.
    environment: dict[str, str] = field(default_factory=dict)
    # Where the ports listen, and the address for --tier.
    host: str = OLD_INNER
    tier: str = NEW_INNER
    is_emqx: bool = False
    # Ports of web sites and statistics.
    other_ports: list[int] = field(default_factory=list)
    # What the address lists among the files contain later.
    changes: dict[str, str] = field(default_factory=dict)

    @property
    def source(self) -> str:
        return next(iter(self.files))

    @property
    def address(self) -> str:
        """Where the clients of the original connect."""
        return OLD_INNER if self.host == WILDCARD else self.host


class Dice(random.Random):
    def chance(self, percent: int) -> bool:
        return self.randrange(100) < percent

    def pick(self, *choices: str) -> str:
        return self.choice(choices)

    def maybe(self, percent: int, *choices: str) -> str:
        """One of the choices, or nothing."""
        return self.choice(choices) if self.chance(percent) else ""

    def empty_case(self, source: str) -> Case:
        """A case with its hosts. The tier is mostly in the network of the ports."""
        host = self.pick(WILDCARD, WILDCARD, OLD_INNER, OLD_INNER, OLD_PUBLIC)
        is_public = self.chance({WILDCARD: 50, OLD_INNER: 20, OLD_PUBLIC: 80}[host])
        return Case({source: ""}, [], host=host, tier=NEW_PUBLIC if is_public else NEW_INNER, is_emqx=self.chance(50))
