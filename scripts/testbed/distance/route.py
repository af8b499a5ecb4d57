"""A client, a balancer and a broker, of which one end may be beyond a link.

The ends are threads with blocking sockets, which leave the copying and the encryption to the kernel and to OpenSSL.
"""

import asyncio
import contextlib
import enum
import math
import queue
import re
import socket
import ssl
import threading
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

from .. import mqtt
from ..instance import ADMIN_PORT, Instance
from ..mqtt import Connect, Message, Version
from ..process import SETUP_TIMEOUT_S, Process, SetupError, run, until_ready
from ..stream import TLS_CONTEXT, Transport
from .link import Link

PORT = Transport.TCP.value
# The files NAME.pem and NAME.key in the folder of a run, for balancers and brokers.
CERTIFICATE = "server"
# Longer than a run, so nobody has to ping.
KEEP_ALIVE_S = 600
MESSAGES = mqtt.publish(Version.V3_1_1, Message("bridge/backlog", bytes(16000)), packet_id=0) * 16
CONNACK = mqtt.connack(Version.V3_1_1)


class End(enum.StrEnum):
    CLIENT = enum.auto()
    BROKER = enum.auto()

    @property
    def other(self) -> "End":
        return End.BROKER if self == End.CLIENT else End.CLIENT


@dataclass(frozen=True)
class Shape:
    sender: End
    # The end that is beyond the link, if any.
    distant: End | None
    # The client uses TLS. So does the balancer towards a broker that is distant.
    has_tls: bool
    round_trip_s: float
    bytes_per_second: float

    @property
    def has_tls_to_broker(self) -> bool:
        return self.has_tls and self.distant == End.BROKER


class Transfer:
    """One connection, whose sender sends as fast as it can. Its receiver stops reading after `read_bytes_max`."""

    def __init__(self, sender: socket.socket, receiver: socket.socket, read_bytes_max: float) -> None:
        self.sent_bytes = self.received_bytes = 0
        self.has_ended = False
        self._sender, self._receiver, self._read_bytes_max = sender, receiver, read_bytes_max
        for work in (self._send, self._receive):
            threading.Thread(target=work, daemon=True).start()

    def _send(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                self._sender.sendall(MESSAGES)
                self.sent_bytes += len(MESSAGES)
        self.has_ended = True

    def _receive(self) -> None:
        buffer = bytearray(len(MESSAGES))
        with contextlib.suppress(OSError):
            while self.received_bytes < self._read_bytes_max and (count := self._receiver.recv_into(buffer)):
                self.received_bytes += count


class Route:
    """`binary` is a tidegate; without one, the balancer is HAProxy. Both have one thread, and otherwise their default settings."""

    def __init__(self, number: int, binary: str | None, shape: Shape, folder: Path) -> None:
        self._number, self._binary, self._shape, self._folder = number, binary, shape, folder
        self._accepted: queue.Queue[socket.socket] = queue.Queue()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator["Route"]:
        with contextlib.ExitStack() as cleanup:
            self._link = Link(self._number, self._shape.round_trip_s, self._shape.bytes_per_second, self._folder)
            cleanup.callback(self._link.process.kill)
            await self._link.ready()
            broker = self._start_broker()
            self._balancer = self._start_tidegate(broker) if self._binary else self._start_haproxy(broker)
            cleanup.callback(self._balancer.kill)
            await until_ready(f"{self._binary or 'HAProxy'} serves a client", self._serves)
            yield self

    async def transfer(self, read_bytes_max: float = math.inf) -> Transfer:
        ends = await asyncio.to_thread(self._connect)
        return Transfer(ends[self._shape.sender], ends[self._shape.sender.other], read_bytes_max)

    def process_bytes(self) -> int:
        """Returns the balancer's own memory, without its code."""
        return 1024 * self._balancer.status("RssAnon")

    async def socket_bytes(self) -> int:
        """Returns the kernel's memory for what is in the receive and send queues of the balancer's sockets."""
        sockets = (await run("ss", "--no-header", "--tcp", "--numeric", "--memory", "--processes", "--oneline")).splitlines()
        own = "\n".join(line for line in sockets if f"pid={self._balancer.pid}," in line)
        return sum(int(received) + int(to_send) for received, to_send in re.findall(r"skmem:\(r(\d+),.*?,w(\d+),", own))

    async def _serves(self) -> bool:
        for end in (await asyncio.to_thread(self._connect)).values():
            end.close()
        return True

    def _socket(self, end: End) -> socket.socket:
        return self._link.far_socket() if end == self._shape.distant else socket.socket()

    def _connect(self) -> dict[End, socket.socket]:
        client = self._socket(End.CLIENT)
        client.settimeout(SETUP_TIMEOUT_S)
        client.connect((self._link.near, PORT))
        if self._shape.has_tls:
            client = TLS_CONTEXT.wrap_socket(client)
        client.sendall(mqtt.connect(Connect(f"bridge-{client.getsockname()[1]}", keep_alive_s=KEEP_ALIVE_S)))
        if (answer := client.recv(len(CONNACK))) != CONNACK:
            raise ConnectionError(f"{answer!r} in place of a CONNACK")
        client.settimeout(None)
        try:
            return {End.CLIENT: client, End.BROKER: self._accepted.get(timeout=SETUP_TIMEOUT_S)}
        except queue.Empty:
            raise SetupError("a CONNACK that no broker has sent") from None

    def _start_broker(self) -> str:
        """Returns its address."""
        host = self._link.far if self._shape.distant == End.BROKER else f"127.71.{self._number}.2"
        listener = self._socket(End.BROKER)
        listener.bind((host, PORT))
        listener.listen()

        def accept() -> None:
            while True:
                threading.Thread(target=self._log_in, args=(listener.accept()[0],), daemon=True).start()

        threading.Thread(target=accept, daemon=True).start()
        return f"{host}:{PORT}"

    def _log_in(self, connection: socket.socket) -> None:
        with contextlib.suppress(OSError):
            if self._shape.has_tls_to_broker:
                context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
                context.load_cert_chain(self._folder / f"{CERTIFICATE}.pem", self._folder / f"{CERTIFICATE}.key")
                connection = context.wrap_socket(connection, server_side=True)
            # A health check sends nothing.
            if connection.recv(1024):
                connection.sendall(CONNACK)
                self._accepted.put(connection)
                return
        connection.close()

    def _start_tidegate(self, broker: str) -> Process:
        host = f"127.71.{self._number}.1"
        text = f'instance.workers = 1\nadmin.bind = "{host}:{ADMIN_PORT}"\n[[listeners]]\nbind = "{self._link.near}:{PORT}"\n'
        if self._shape.has_tls:
            text += f'tls = {{ cert = "{CERTIFICATE}.pem", key = "{CERTIFICATE}.key" }}\n'
        text += f'[pools.brokers]\nendpoints = ["{broker}"]\n'
        if self._shape.has_tls_to_broker:
            text += f'tls = {{ ca = "{CERTIFICATE}.pem", server_name = "{CERTIFICATE}" }}\n'
        instance = Instance(f"tidegate-{self._number}", host, self._folder)
        instance.write_config(text)
        return instance.spawn(self._binary)

    def _start_haproxy(self, broker: str) -> Process:
        # HAProxy wants the certificate and its key in one file.
        both = self._folder / "both.pem"
        both.write_text("".join((self._folder / f"{CERTIFICATE}.{kind}").read_text() for kind in ("pem", "key")))
        lines = ["global", "nbthread 1", "listen mqtt", "mode tcp"]
        lines += ["timeout connect 5s", "timeout client 1h", "timeout server 1h"]
        lines.append(f"bind {self._link.near}:{PORT}" + (f" ssl crt {both}" if self._shape.has_tls else ""))
        lines.append(f"server broker {broker}" + (f" ssl ca-file {both}" if self._shape.has_tls_to_broker else ""))
        config = self._folder / "haproxy.cfg"
        config.write_text("\n".join([*lines, ""]))
        return Process(self._folder / "haproxy.log", "haproxy", "-db", "-f", str(config))
