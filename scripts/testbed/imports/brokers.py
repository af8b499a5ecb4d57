"""Brokers that accept every CONNECT, and record how it has reached them. Like real ones, each port has one protocol."""

import base64
import contextlib
import hashlib
import itertools
import re
import socket
import ssl
import threading
from pathlib import Path

from .case import POOLS, SHARED_HOST, UNUSUAL_PORT, broker_host

CONNACK = b"\x20\x02\0\0"
API_LOGIN = "Basic a2V5OnNlY3JldA=="
# The API demands that login on this port, and none on those of EMQX.
LOGIN_PORT = 5001

_PATHS = ("/mqtt", "/ws", "/")
_WEBSOCKET_GUID = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11"


def receive(connection: socket.socket, count: int) -> bytes:
    data = b""
    while len(data) < count:
        if not (part := connection.recv(count - len(data))):
            raise ConnectionResetError
        data += part
    return data


def receive_head(connection: socket.socket, data: bytes = b"") -> str:
    """The rest of an HTTP head that begins with `data`. Its sender waits for an answer, so nothing follows it."""
    while not data.endswith(b"\r\n\r\n"):
        if not (part := connection.recv(4096)) or not (data + part)[:1].isalpha() or part.startswith(b"PROXY"):
            raise ConnectionResetError
        data += part
    return data.decode("latin-1")


def _proxy_header(connection: socket.socket) -> str:
    start = receive(connection, 6)
    if start == b"PROXY ":
        while not start.endswith(b"\n"):
            start += receive(connection, 1)
        return f"v1 {start.decode().split()[2].removeprefix('::ffff:')}"
    if start != b"\r\n\r\n\0\r":
        raise ConnectionResetError
    addresses = receive(connection, int.from_bytes(receive(connection, 10)[8:]))
    return f"v2 {socket.inet_ntoa(addresses[:4].ljust(4))}"


class Brokers:
    def __init__(self, folder: Path) -> None:
        # A description of the connection by client id.
        self.seen: dict[str, str] = {}
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._tls.load_cert_chain(folder / "server.pem")
        self._tls.num_tickets = 0
        for pool, number, expects_header, is_local in itertools.product(POOLS, (1, 2, SHARED_HOST), (False, True), (False, True)):
            for port in (1884, 18084) if number == SHARED_HOST else (1883, 8883, 8083, UNUSUAL_PORT, 18083, LOGIN_PORT):
                server = socket.create_server((broker_host(pool, number, expects_header=expects_header, is_local=is_local), port))
                threading.Thread(target=self._accept, args=(server, pool, expects_header), daemon=True).start()

    def _accept(self, server: socket.socket, pool: int, expects_header: bool) -> None:
        while True:
            threading.Thread(target=self._serve, args=(server.accept()[0], pool, expects_header), daemon=True).start()

    def _serve(self, connection: socket.socket, pool: int, expects_header: bool) -> None:
        with contextlib.suppress(OSError, IndexError), contextlib.ExitStack() as stack:
            stack.enter_context(connection)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            port = connection.getsockname()[1]
            if port in (18083, 18084, LOGIN_PORT):
                status = 200 if API_LOGIN in receive_head(connection) or port != LOGIN_PORT else 401
                connection.sendall(f"HTTP/1.1 {status} X\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
                return
            facts = [f"pool {pool}, port {port}"]
            if expects_header:
                facts.append(_proxy_header(connection))
            if port == 8883:
                connection = stack.enter_context(self._tls.wrap_socket(connection, server_side=True))
            is_websocket = port in (8083, UNUSUAL_PORT)
            if is_websocket:
                facts.append(self._upgrade(connection))
            packet = self._frame(connection) if is_websocket else self._connect(connection)
            self.seen[packet[14:].decode("latin-1")] = ", ".join(facts)
            connection.sendall(b"\x82\x04" * is_websocket + CONNACK)
            # The client's DISCONNECT, or its end.
            connection.recv(99)

    @staticmethod
    def _upgrade(connection: socket.socket) -> str:
        head = receive_head(connection)
        path, key = head.split()[1], re.search(r"(?im)^sec-websocket-key: *(\S+)", head)
        if not key or path not in _PATHS:
            connection.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            raise ConnectionResetError
        accept = base64.b64encode(hashlib.sha1((key[1] + _WEBSOCKET_GUID).encode()).digest()).decode()
        headers = f"Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Accept: {accept}"
        connection.sendall(f"HTTP/1.1 101 Switching Protocols\r\n{headers}\r\n\r\n".encode())
        return path

    @staticmethod
    def _frame(connection: socket.socket) -> bytes:
        head = receive(connection, 6)
        return bytes(byte ^ head[2 + index % 4] for index, byte in enumerate(receive(connection, head[1] & 127)))

    @staticmethod
    def _connect(connection: socket.socket) -> bytes:
        head = receive(connection, 2)
        if head[0] != 0x10:
            raise ConnectionResetError
        return head + receive(connection, head[1])
