"""Clients that differ in address, PROXY header, certificate, server name, TLS version, cipher suite, path and client id."""

import contextlib
import functools
import socket
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from .. import mqtt
from . import pki
from .brokers import CONNACK, Brokers, receive, receive_head
from .case import SERVER_NAMES, SOURCES, Dice, Port

REFUSED = "refused"

# Only a proxy that neither serves nor refuses a client takes this long.
TIMEOUT_S = 5.0

# More than any limit in the grammars.
CROWD = 6

# The cipher suites of an old device.
ONLY_CBC = "ECDHE+CBC"

_HANDSHAKES = ("TLSv1.3", "TLSv1.2", "ECDHE-ECDSA-AES128-GCM-SHA256", "ECDHE-ECDSA-CHACHA20-POLY1305", ONLY_CBC)


@dataclass(frozen=True)
class Probe:
    port: int
    source: str = SOURCES[0]
    # The address in its PROXY header.
    claims: str | None = None
    # "any", a version, or a cipher list for TLS 1.2. None: no TLS.
    tls: str | None = None
    certificate: str | None = None
    server_name: str | None = None
    path: str | None = None
    client_id: str = "meter-1"
    # So many connections at once.
    count: int = 1


@dataclass(frozen=True)
class Outcome:
    served: int
    # What the broker has seen of the first connection.
    description: str


def first_probes(port: Port) -> list[Probe]:
    """A client that does everything right, from each address."""
    good = Probe(port.number, path=port.path)
    if port.tls:
        good = replace(good, tls="any", certificate="client", server_name=SERVER_NAMES[0])
    probes = [replace(good, source=source) for source in SOURCES]
    if port.header:
        probes += [replace(good, source=source, claims=claims) for source in SOURCES[::2] for claims in SOURCES[::2]]
    return probes


def variations(good: Probe, port: Port, dice: Dice) -> list[Probe]:
    """Clients that differ from one that is served in one respect, and a few that differ in several."""
    changes: list[dict[str, object]] = [{"client_id": "test-1"}, {"client_id": "Admin"}, {"tls": None if port.tls else "any"}]
    if not port.header:
        changes.append({"claims": SOURCES[2]})
    if port.tls:
        changes += [{"tls": handshake} for handshake in _HANDSHAKES]
        changes += [{"certificate": name} for name in (None, *pki.CLIENTS[1:])]
        changes += [{"server_name": name} for name in (None, *SERVER_NAMES[1:])]
        changes.append({"server_name": SERVER_NAMES[1], "certificate": None})
    if port.path:
        changes += [{"path": path} for path in ("/mqtt", "/ws", "/mqtt/v1", "/other") if path != port.path]
    changes += [dice.choice(changes) | dice.choice(changes) | {"source": dice.choice(SOURCES)} for _ in range(3)]
    if port.limited:
        changes += [{"count": CROWD, "source": source} for source in SOURCES[::2]]
    return [replace(good, **change) for change in changes]


@functools.cache
def _context(folder: Path, handshake: str, certificate: str | None) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    if certificate:
        context.load_cert_chain(folder / f"{certificate}.pem")
    if handshake == "TLSv1.3":
        context.minimum_version = ssl.TLSVersion.TLSv1_3
    elif handshake != "any":
        context.maximum_version = ssl.TLSVersion.TLSv1_2
    if handshake.startswith("ECDHE"):
        context.set_ciphers(handshake)
    return context


class Prober:
    def __init__(self, folder: Path, brokers: Brokers) -> None:
        self._folder, self._brokers = folder, brokers
        # Whether the last probe got no answer.
        self.has_timed_out = False

    def run(self, probe: Probe, host: str) -> Outcome:
        descriptions, self.has_timed_out = [], False
        with contextlib.ExitStack() as stack:
            for _ in range(probe.count):
                try:
                    descriptions.append(stack.enter_context(self._session(probe, host)))
                except OSError as error:
                    self.has_timed_out = isinstance(error, TimeoutError)
        return Outcome(len(descriptions), descriptions[0] if descriptions else REFUSED)

    @contextlib.contextmanager
    def _session(self, probe: Probe, host: str) -> Iterator[str]:
        """Raises OSError if the client is not served."""
        with contextlib.ExitStack() as stack:
            connection = stack.enter_context(socket.create_connection((host, probe.port), TIMEOUT_S, (probe.source, 0)))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if probe.claims:
                connection.sendall(f"PROXY TCP4 {probe.claims} {host} 1000 {probe.port}\r\n".encode())
            if probe.tls:
                context = _context(self._folder, probe.tls, probe.certificate)
                connection = stack.enter_context(context.wrap_socket(connection, server_hostname=probe.server_name))
            if probe.path:
                _upgrade(connection, probe)

            def send(packet: bytes) -> None:
                connection.sendall((bytes([0x82, 0x80 | len(packet), 0, 0, 0, 0]) if probe.path else b"") + packet)

            send(mqtt.connect(mqtt.Connect(probe.client_id, keep_alive_s=60)))
            if not receive(connection, 6 if probe.path else 4).endswith(CONNACK):
                raise ConnectionRefusedError
            yield self._brokers.seen.pop(probe.client_id)
            # Waits for the end, so that a limit does not count this connection against the next client.
            with contextlib.suppress(OSError):
                send(mqtt.DISCONNECT)
                connection.recv(99)


def _upgrade(connection: socket.socket, probe: Probe) -> None:
    headers = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: mqtt"
    host = probe.server_name or SERVER_NAMES[0]
    connection.sendall(f"GET {probe.path} HTTP/1.1\r\nHost: {host}\r\n{headers}\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n".encode())
    if (status := receive(connection, 12)) != b"HTTP/1.1 101":
        raise ConnectionRefusedError
    receive_head(connection, status)
