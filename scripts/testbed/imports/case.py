"""A configuration of another proxy, and what a client has to know to connect to it."""

import random
from dataclasses import dataclass, field

PROXY_HOST = "127.77.0.1"

# Clients connect from these addresses, or name them in a PROXY header.
SOURCES = ("127.77.8.1", "127.77.8.130", "127.77.9.1", "127.77.9.2", "127.78.0.1")
RANGES = ("127.77.8.0/24", "127.77.8.128/25", "127.77.8.0/23", "127.77.9.0/30", "127.77.0.0/16", "127.77.9.1", "127.77.8.1", "127.78.0.1")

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


def broker_host(pool: int, number: int = 1, *, expects_header: bool = False) -> str:
    return f"127.77.{pool}.{number + 100 * expects_header}"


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


class Dice(random.Random):
    def chance(self, percent: int) -> bool:
        return self.randrange(100) < percent

    def pick(self, *choices: str) -> str:
        return self.choice(choices)

    def maybe(self, percent: int, *choices: str) -> str:
        """One of the choices, or nothing."""
        return self.choice(choices) if self.chance(percent) else ""
