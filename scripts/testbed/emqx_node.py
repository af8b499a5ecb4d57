"""Lets a mosquitto pass for an EMQX node: the node's HTTP API, and a listener that can close its clients as an evacuation does."""

import asyncio
import contextlib
import json
import socket

from .emqx_answers import AVAILABILITY, METRICS, REBALANCE_STATUS, STATUS_PATHS, basic_authorization
from .proxy_header import read_header
from .stream import Stream, Transport

API_PORT = 18083
CHUNK_BYTES = 65536


class EmqxNode:
    """Answers like open-source EMQX 5.8.9, or with `can_evacuate` like 5.9. `api_key` is KEY:SECRET."""

    def __init__(self, mosquitto_host: str, api_key: str, can_evacuate: bool = False) -> None:
        self.is_evacuating = False
        # The client's address in each PROXY header.
        self.sources: list[str] = []
        self._mosquitto_host = mosquitto_host
        self._authorization = basic_authorization(api_key).encode()
        self._can_evacuate = can_evacuate
        self._servers: list[asyncio.Server] = []
        self._connections: set[asyncio.StreamWriter] = set()

    async def serve_api(self, listener: socket.socket) -> None:
        self._servers.append(await asyncio.start_server(self._answer, sock=listener))

    async def serve_mqtt(self, listener: socket.socket, expects_proxy_header: bool = False) -> None:
        async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            # Python 3.11 logs a handler that ends by its cancellation as an error.
            with contextlib.closing(writer), contextlib.suppress(OSError, ValueError, asyncio.CancelledError):
                if expects_proxy_header and (source := (await read_header(Stream(reader, writer))).source):
                    self.sources.append(source[0])
                await self._forward(reader, writer)

        self._servers.append(await asyncio.start_server(serve, sock=listener))

    def close_clients(self) -> None:
        """The mosquitto publishes their wills."""
        for connection in self._connections:
            connection.transport.abort()

    def stop(self) -> None:
        for server in self._servers:
            server.close()

    async def _forward(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        broker_reader, broker_writer = await asyncio.open_connection(self._mosquitto_host, Transport.TCP.value)
        self._connections.add(writer)
        await asyncio.gather(_copy(reader, broker_writer), _copy(broker_reader, writer))
        self._connections.remove(writer)

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError, asyncio.CancelledError):
            status, body = self.response(await reader.readuntil(b"\r\n\r\n"))
            writer.write(f"HTTP/1.1 {status} -\r\ncontent-length: {len(body)}\r\nconnection: close\r\n\r\n{body}".encode())

    def response(self, request: bytes) -> tuple[int, str]:
        """Returns the status and the body for the head of an HTTP request."""
        path = request.split()[1].decode()
        if path in STATUS_PATHS:
            return 200, "emqx is running"
        if path == METRICS:
            return 200, "emqx_vm_cpu_use 10\n"
        if not self._can_evacuate or path not in (AVAILABILITY, REBALANCE_STATUS):
            return 404, "{}"
        if path == AVAILABILITY:
            return 503 if self.is_evacuating else 200, "{}"
        if self._authorization not in request:
            return 401, "{}"
        return 200, json.dumps({"status": "enabled", "process": "evacuation"} if self.is_evacuating else {"status": "disabled"})


async def _copy(source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
    with contextlib.closing(sink), contextlib.suppress(OSError):
        while data := await source.read(CHUNK_BYTES):
            sink.write(data)
