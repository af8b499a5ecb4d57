"""Clients that break the protocol or vanish. They must leave nothing behind in a balancer."""

import asyncio
import contextlib
import functools
import random
import socket
import ssl
import time
from dataclasses import dataclass

from . import mqtt
from .mqtt import Connect, Message, Version
from .stream import TLS_CONTEXT, Target, Transport

# Linux: a socket that is closed in this state sends no FIN or RST.
TCP_REPAIR = 19
# Longer than `preface_timeout` or `tls.handshake_timeout`, and the longest stall, together.
CLOSED_WITHIN_S = 30.0


async def visit(host: str, rng: random.Random) -> str | None:
    """Misbehaves once. Returns a violation if the balancer should have closed the connection and has not."""
    connect = mqtt.connect(Connect(f"rude-{rng.getrandbits(32)}", keep_alive_s=2))
    hello = client_hello()
    what, transport, data = rng.choice(
        [
            ("garbage", Transport.TCP, b"\x20" + rng.randbytes(63)),
            ("half a CONNECT", Transport.TCP, connect[: len(connect) // 2]),
            ("an unknown protocol level", Transport.TCP, connect.replace(b"MQTT\x04", b"MQTT\x09")),
            ("a client id that exceeds its packet", Transport.TCP, connect[:13] + b"\x7f" + connect[14:]),
            ("a PUBLISH first", Transport.TCP, mqtt.publish(Version.V3_1_1, Message("a", b"b"), 0)),
            ("TLS on the plain port", Transport.TCP, hello),
            ("half a TLS handshake", Transport.TLS, hello[: rng.randint(1, len(hello))]),
            ("half an HTTP request", Transport.WS, b"GET /mqtt HTTP/1.1\r\n"),
            *[("a CONNECT and no more", Transport.TCP, connect)] * 4,
        ]
    )
    ending, pause_s = rng.choice(("waits", "waits", "closes", "vanishes")), rng.uniform(0, 1)
    try:
        reader, writer = await asyncio.open_connection(host, transport.value)
    except OSError:
        return None
    try:
        writer.write(data)
        if ending == "waits":
            await asyncio.wait_for(reader.read(), CLOSED_WITHIN_S)
        else:
            await asyncio.sleep(pause_s)
        if ending == "vanishes" and not writer.is_closing():
            writer.get_extra_info("socket").setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    except TimeoutError:
        return f"{host} has not closed a connection within {CLOSED_WITHIN_S:.0f} s of {what}"
    except OSError:
        pass
    finally:
        writer.transport.abort()
    return None


@dataclass(frozen=True)
class Reply:
    """All that a server sent until it closed the connection, and when it did so."""

    data: bytes
    closed_after_s: float


async def provoke(target: Target, data: bytes = b"", slowly: bytes = b"", byte_s: float = 1.0, half_closes: bool = False) -> Reply:
    """Sends `data` at once and then `slowly` byte by byte. Raises TimeoutError unless the server closes the connection.

    It uses a bare socket, because asyncio's streams drop what they have received when the connection is reset.
    """
    loop, received = asyncio.get_running_loop(), b""

    async def send() -> None:
        with contextlib.suppress(OSError):
            await loop.sock_sendall(client, data)
            for byte in slowly:
                await loop.sock_sendall(client, bytes([byte]))
                await asyncio.sleep(byte_s)
            if half_closes:
                client.shutdown(socket.SHUT_WR)

    with socket.socket() as client:
        client.setblocking(False)
        if target.source:
            client.bind((target.source, 0))
        async with asyncio.timeout(CLOSED_WITHIN_S):
            with contextlib.suppress(ConnectionResetError):
                await loop.sock_connect(client, (target.host, target.port))
            begin, sender = time.monotonic(), asyncio.create_task(send())
            try:
                with contextlib.suppress(ConnectionError):
                    while part := await loop.sock_recv(client, 65536):
                        received += part
                return Reply(received, time.monotonic() - begin)
            finally:
                sender.cancel()
                await asyncio.wait([sender])


@functools.cache
def client_hello() -> bytes:
    outgoing = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        TLS_CONTEXT.wrap_bio(ssl.MemoryBIO(), outgoing).do_handshake()
    return outgoing.read()
