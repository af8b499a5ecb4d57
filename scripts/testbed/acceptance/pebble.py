"""Pebble, the test CA of Let's Encrypt, and a proxy before it for what Pebble does not do: limits, error pages and windows for renewal."""

import asyncio
import base64
import contextlib
import json
import re
import ssl
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from http import HTTPStatus

from ..certificates import Authority
from ..instance import Json
from ..process import Process
from .bed import Bed, eventually, listens

DAY_S = 24 * 3600
NEW_ORDER, RENEWAL_INFO = "/order-plz", "/renewal-info"


def from_base64(text: str) -> bytes:
    """Takes both alphabets, with or without padding."""
    return base64.urlsafe_b64decode(text + "==")


@dataclass
class Response:
    status: int
    body: bytes
    # The names are in lower case.
    headers: dict[str, str] = field(default_factory=dict)

    @classmethod
    def problem(cls, status: int, kind: str, detail: str) -> "Response":
        body = {"type": f"urn:ietf:params:acme:error:{kind}", "detail": detail, "status": status}
        return cls(status, json.dumps(body).encode(), {"content-type": "application/problem+json"})

    def retry_after(self, when: object) -> "Response":
        return Response(self.status, self.body, self.headers | {"retry-after": str(when)})

    def add(self, **fields: str) -> None:
        self.body = json.dumps(json.loads(self.body) | fields).encode()


@dataclass
class Request:
    method: str
    path: str
    headers: dict[str, str] = field(default_factory=dict)
    body: bytes = b""
    at: float = field(default_factory=time.time)
    response: Response | None = None

    @property
    def payload(self) -> Json:
        return self._signed("payload")

    @property
    def account(self) -> str | None:
        """The URL of the account that has signed it."""
        return self._signed("protected").get("kid")

    def _signed(self, part: str) -> Json:
        return json.loads(from_base64(json.loads(self.body or "{}").get(part, "")) or "{}")


class Pebble:
    """Listens on three ports from `port` on: for ACME, for its management, and for a proxy."""

    process: Process
    # The TLS settings of a client that trusts only the root of the issued certificates.
    client: ssl.SSLContext

    def __init__(self, bed: Bed, host: str, name: str = "pebble", port: int = 14000) -> None:
        self.host, self.name, self.port = host, name, port
        self.directory = f"https://{host}:{port}/dir"
        self._bed, self._authority = bed, Authority(bed.folder, f"{name}-api")
        # What its own server is verified against, and what the issued certificates are.
        self.ca_file, self.root = self._authority.certificate, bed.folder / f"{name}-root.pem"

    async def start(self, resolver: str, lifetime_s: int = 90 * DAY_S) -> "Pebble":
        await self._authority.create()
        await self._authority.issue(self.name, [f"subjectAltName=IP:{self.host}"])
        settings = {
            "listenAddress": f"{self.host}:{self.port}",
            "managementListenAddress": f"{self.host}:{self.port + 1}",
            "certificate": f"$folder/{self.name}.pem",
            "privateKey": f"$folder/{self.name}.key",
            "certificateValidityPeriod": lifetime_s,
            "httpPort": 80,
        }
        config = self._bed.write(f"{self.name}.json", json.dumps({"pebble": settings}))
        # Each renewal has to pass a new challenge.
        environment = ("PEBBLE_AUTHZREUSE=0", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0")
        self.process = self._bed.start(self.name, "env", *environment, "pebble", "-config", str(config), "-dnsserver", resolver)
        await eventually(lambda: listens(self.host, self.port))
        self.root.write_bytes((await eventually(lambda: self._manage("/roots/0"))).body)
        self.client = ssl.create_default_context(cafile=self.root)
        return self

    def issued(self) -> int:
        return self.process.output().count("Issued certificate serial")

    def failed_validations(self) -> int:
        return len(re.findall(r"authz \S+ set INVALID", self.process.output()))

    async def status(self, serial: str) -> Json:
        """Returns the "Status" of a certificate, and the "Reason" of a revoked one."""
        return json.loads((await self._manage(f"/cert-status-by-serial/{serial}")).body)

    async def send(self, request: Request, port: int) -> Response:
        reader, writer = await asyncio.open_connection(self.host, port, ssl=self._authority.client())
        with contextlib.closing(writer):
            # With HTTP/1.0, the body has no chunks and ends with the connection.
            writer.write(_message(f"{request.method} {request.path} HTTP/1.0", request.headers, request.body))
            line, headers = await _read_head(reader)
            return Response(int(line[1]), await reader.read(), headers)

    async def _manage(self, path: str) -> Response:
        return await self.send(Request("GET", path), self.port + 1)


class CaProxy:
    """Records each request. Pebble makes its URLs from the header Host, so they all lead here."""

    def __init__(self, pebble: Pebble) -> None:
        self._pebble, self._origin = pebble, f"https://{pebble.host}:{pebble.port + 2}"
        self.directory, self.ca_file = f"{self._origin}/dir", pebble.ca_file
        self.requests: list[Request] = []
        # May respond in Pebble's place.
        self.intercept: Callable[[Request], Response | None] = lambda _: None
        # With it, the CA has ARI (RFC 9773). It returns the start and the end of the window for a certificate's id.
        self.window: Callable[[str], tuple[int, int]] | None = None
        # A CA with ARI repeats this field in the order. Pebble 2.4 does not know it.
        self.confirms_replaces = True

    async def start(self, bed: Bed) -> "CaProxy":
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(bed.folder / f"{self._pebble.name}.pem", bed.folder / f"{self._pebble.name}.key")
        bed.cleanup.callback((await asyncio.start_server(self._serve, self._pebble.host, self._pebble.port + 2, ssl=tls)).close)
        return self

    def orders(self) -> list[Request]:
        return [request for request in self.requests if request.path == NEW_ORDER]

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
            line, headers = await _read_head(reader)
            request = Request(line[0], line[1], headers, await reader.readexactly(int(headers.get("content-length", 0))))
            self.requests.append(request)
            response = request.response = self.intercept(request) or await self._respond(request)
            writer.write(_message(f"HTTP/1.1 {response.status} {HTTPStatus(response.status).phrase}", response.headers, response.body))

    async def _respond(self, request: Request) -> Response:
        if self.window and request.path.startswith(RENEWAL_INFO):
            start, end = (datetime.fromtimestamp(at, UTC).isoformat() for at in self.window(request.path.rpartition("/")[2]))
            body = json.dumps({"suggestedWindow": {"start": start, "end": end}}).encode()
            return Response(200, body, {"content-type": "application/json"}).retry_after(6 * 3600)
        response = await self._pebble.send(request, self._pebble.port)
        if self.window and request.path == "/dir":
            response.add(renewalInfo=self._origin + RENEWAL_INFO)
        if self.confirms_replaces and response.status == HTTPStatus.CREATED and "replaces" in request.payload:
            response.add(replaces=request.payload["replaces"])
        return response


async def _read_head(reader: asyncio.StreamReader) -> tuple[list[str], dict[str, str]]:
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    return first.split(), {name.lower(): value.strip() for name, _, value in (line.partition(":") for line in lines)}


def _message(first_line: str, headers: dict[str, str], body: bytes) -> bytes:
    headers = headers | {"content-length": str(len(body)), "connection": "close"}
    return "\r\n".join([first_line, *(f"{name}: {value}" for name, value in headers.items()), "", ""]).encode() + body
