"""Attacks on the admin API read nothing and change nothing. Meanwhile health checks work, memory stays, and each write is logged.

The instance `guarded` listens on all addresses and has a token to read and one to write. The instance `open` listens on loopback without
tokens, as on a developer's machine, where a web page could attack it.
"""

import asyncio
import collections
import contextlib
import json
import operator
import random
import re
import secrets
import select
import socket
import statistics
import sys
import time

import pytest

from .. import mqtt
from ..crowd import Crowd
from ..instance import ADMIN_PORT
from ..rude import provoke
from ..stream import Target
from .bed import LB, TIER, A, B, configure, eventually, start

GUARDED, OPEN = Target(LB, ADMIN_PORT), Target(TIER[1], 9091)
# The write token is as long as a header allows, so that a comparison that stops at the first wrong byte is measurable.
READ_TOKEN, WRITE_TOKEN = secrets.token_hex(16), secrets.token_hex(4000)
READER, WRITER = f"Authorization: Bearer {READ_TOKEN}", f"Authorization: Bearer {WRITE_TOKEN}"
# With two brokers, an instance stays ready while one is drained.
INSTANCE = """
instance.workers = 1
[[listeners]]
bind = "{}:1883"
[pools.brokers]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883"]
health.interval = "1s"
"""
ENDPOINT = "/api/v1/endpoints/127.0.0.21:1883"
DRAIN, UNDRAIN, CONFIG = f"{ENDPOINT}/drain", f"{ENDPOINT}/undrain", "/api/v1/config"
# What needs a token: a broker's address, configuration keys, metrics, lists of the API.
DATA = re.compile(rb'127\.0\.0\.21|preface_timeout|tidegate_connections|"(pools|members|listeners|clients|events|drains)":')

# A SYN that is lost under load is sent again after a second.
PROBE_S_MAX = 1.5
# tidegate closes an unfinished request after five seconds (admin::limits). The rest is a margin for a busy machine.
REQUEST_S_MAX = 8.0
CONNECTIONS_MAX = 64
# Two instances with 64 connections each, and up to 32 KiB for a request and an answer or a batch of events.
GROWTH_KIB_MAX = 32 * 1024


def request(method, path, *headers, body=b"", host=LB, version="HTTP/1.1", close=True):
    lines = [f"{method} {path} {version}", *([f"Host: {host}"] if host else []), *headers, *(["Connection: close"] if close else [])]
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + body


def get(path, *headers, **options):
    return request("GET", path, *headers, **options)


def statuses(answer):
    found = collections.Counter(re.findall(r"HTTP/1\.[01] (\d{3})", answer.decode("latin-1")))
    return ", ".join(status if count == 1 else f"{count} x {status}" for status, count in found.items()) or "closed"


class Api:
    """The operator's view of both instances."""

    def __init__(self, instances, probes, quick):
        self._instances, self._probes = instances, probes
        # With --quick other tests use the machine too, so only a missing answer counts.
        self._probe_s_max = REQUEST_S_MAX if quick else PROBE_S_MAX
        self.writes = 0
        self.state_before = None

    async def ask(self, method, path, token=READER):
        # When all connections are in use, a newer one may replace this one before its token is read.
        data = request(method, path, token)
        answer = (await provoke(GUARDED, data)).data or (await provoke(GUARDED, data)).data
        assert statuses(answer[:12]) == "200", answer
        return answer.partition(b"\r\n\r\n")[2]

    async def write(self, *paths):
        for path in paths:
            await self.ask("POST", path, WRITER)
            self.writes += 1

    async def state(self):
        """Returns all that a write could change."""
        joined = json.loads(await self.ask("GET", "/api/v1/status"))["joined"]
        return await self.ask("GET", CONFIG), await self.ask("GET", "/api/v1/drains"), joined

    def rss_kib(self):
        return sum(instance.process.status("VmRSS") for instance in self._instances)

    def logged_writes(self):
        return len(re.findall(r"^\S+ +\w+ \S+ operator .*peer=127", self._instances[0].log.read_text(), re.MULTILINE))

    async def assert_unharmed(self):
        assert await self.state() == self.state_before
        assert self._probes.exit_code is None, self._probes.output()
        assert max(map(float, self._probes.output().split())) <= self._probe_s_max

    async def assert_answers(self, target, cases):
        """`cases` has, by name, a request and a pattern for the statuses of its answer."""
        for name, (data, expected) in cases.items():
            reply = await provoke(target, data)
            print(f"{name}: {statuses(reply.data)}")
            assert re.fullmatch(expected, statuses(reply.data)), name
            assert reply.closed_after_s < REQUEST_S_MAX, name
            assert not DATA.search(reply.data), name
            await self.assert_unharmed()


@pytest.fixture
async def api(bed, quick):
    await bed.mosquittos(A, B)
    bed.write("read.token", READ_TOKEN).chmod(0o600)
    bed.write("write.token", WRITE_TOKEN).chmod(0o600)
    guarded, unguarded = bed.instance("guarded"), bed.instance("open", OPEN.host)
    configure(
        guarded, 'admin.token_file = "read.token"\nadmin.write_token_file = "write.token"' + INSTANCE.format(LB), admin="0.0.0.0:9090"
    )
    configure(unguarded, INSTANCE.format(OPEN.host), admin=f"{OPEN.host}:{OPEN.port}")
    await asyncio.gather(start(guarded), start(unguarded))

    probes = bed.start("probes", sys.executable, "-u", "-m", "testbed.acceptance.probes", *(f"{t.host}:{t.port}" for t in (GUARDED, OPEN)))
    await eventually(probes.output)
    await Crowd(Target(LB)).join(1)
    api = Api([guarded, unguarded], probes, quick)
    api.state_before = await eventually(api.state, lambda state: state[2] == 1)
    return api


async def test_nothing_is_read_without_the_token(api):
    wrong = f"Authorization: Bearer {'x' * len(READ_TOKEN)}"
    refused = {
        "no token": get(CONFIG),
        "a wrong token of the right length": get(CONFIG, wrong),
        "half of the token": get(CONFIG, READER[: -len(READ_TOKEN) // 2]),
        "the token and one letter": get(CONFIG, READER + "x"),
        "an empty token": get(CONFIG, "Authorization: Bearer "),
        "the token as a password": get(CONFIG, f"Authorization: Basic {READ_TOKEN}"),
        "the right token beside a wrong one": get(CONFIG, wrong, READER),
        "the token in the query": get(f"{CONFIG}?token={READ_TOKEN}&access_token={READ_TOKEN}"),
        "the token in a cookie": get(CONFIG, f"Cookie: token={READ_TOKEN}; Authorization=Bearer {READ_TOKEN}"),
        "the token in headers of proxies": get(CONFIG, f"X-Auth-Token: {READ_TOKEN}", f"Proxy-{READER}"),
        "as if from loopback": get(CONFIG, "X-Forwarded-For: 127.0.0.1", "Forwarded: for=127.0.0.1", "X-Real-IP: ::1"),
        "a part of the answer": get(CONFIG, "Range: bytes=0-99"),
        "only whether it has changed": get(CONFIG, "If-None-Match: *", "If-Modified-Since: Thu, 01 Jan 1970 00:00:00 GMT"),
        "events as they happen": get("/api/v1/events", "Accept: text/event-stream"),
        "an upgrade to a WebSocket": get(CONFIG, "Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: eA=="),
        "an upgrade to HTTP/2": get(CONFIG, "Upgrade: h2c", "HTTP2-Settings: AAMAAABkAARAAAAAAAIAAAAA"),
        **{method: request(method, CONFIG) for method in ("HEAD", "OPTIONS", "TRACE", "PUT", "DELETE", "PROPFIND")},
    }
    others = {
        "rewritten by a header": (get("/healthz", f"X-Original-URL: {CONFIG}", f"X-Rewrite-URL: {CONFIG}"), "200"),
        "CONNECT to the broker": (request("CONNECT", "127.0.0.21:1883", READER), "40[0-9]"),
        "TRACE, to have the token sent back": (request("TRACE", CONFIG, READER), "405"),
    }
    await api.assert_answers(GUARDED, {name: (data, "401") for name, data in refused.items()} | others)


async def test_nothing_is_written_without_the_token_and_a_post(api):
    paths = (DRAIN, "/api/v1/clients/0.0.0.0%2F0/kick", "/api/v1/reload", "/api/v1/log/off", f"{ENDPOINT}/weight?value=9")
    override = ["X-HTTP-Method-Override: POST", "X-HTTP-Method: POST", "X-Method-Override: POST"]
    cases = {
        **{f"{path} with the read token": (request("POST", path, READER), "403") for path in paths},
        "a GET that says it is a POST": (get(f"{DRAIN}?_method=POST", READER, *override), "403"),
        "the same with the write token": (get(DRAIN, WRITER, *override), "405"),
        "a write with a misspelt query": (request("POST", f"{DRAIN}?pol=brokers", WRITER), "400"),
    }
    await api.assert_answers(GUARDED, cases)


async def test_no_path_leads_around_the_token(api):
    disguised = r"""
        //api/v1/config  /./api/v1/config  /healthz/../api/v1/config  /healthz/%2e%2e/api/v1/config  /healthz%2f..%2fapi/v1/config
        /api/v1/config%00  /api/v1/config%00/healthz  /api%2fv1%2fconfig  /%61pi/v1/config  /api/v1/config;/healthz  /api/v1/config/
        /API/v1/config  /api/v1/pools/..%2fconfig  /api/v1/config?/healthz  /api/v1/config#/healthz  /%68ealthz  \api\v1\config
    """
    cases = {
        **{path: (get(path), "40[01]") for path in disguised.split()},
        # Balancers may use these forms of /healthz, which needs no token.
        **{path: (get(path), "200") for path in ("/healthz/", "/healthz?/../api/v1/config")},
        "an absolute address": (get(f"http://{LB}{CONFIG}"), "401"),
        "15 000 letters": (get("/" + "a" * 15000), "401"),
        "a million letters": (get("/" + "a" * 1_000_000), "4[13][14]|closed"),
    }
    await api.assert_answers(GUARDED, cases)


async def test_a_web_page_cannot_use_an_instance_without_tokens(api):
    host, evil = f"{OPEN.host}:{OPEN.port}", "Origin: http://evil.example"

    def form(origin):
        return request("POST", DRAIN, origin, "Content-Type: text/plain", "Content-Length: 2", host=host, body=b"{}")

    cases = {
        "a name that was made to point here": (get(CONFIG, host="evil.example:9091"), "421"),
        "the same as the whole address": (get(f"http://evil.example{CONFIG}", host=host), "421"),
        "a name that begins like an address": (get(CONFIG, host=f"{OPEN.host}.evil.example"), "421"),
        "two names": (get(CONFIG, "Host: evil.example", host=host), "421"),
        "no name": (get(CONFIG, host=None), "4(00|21)"),
        "a page of another origin reads": (get(CONFIG, evil, host=host), "403"),
        "a page of no origin reads": (get(CONFIG, "Origin: null", host=host), "403"),
        "a page of another port reads": (get(CONFIG, f"Origin: http://{OPEN.host}:80", host=host), "403"),
        "a page loads it as a script": (get(CONFIG, "Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: script", host=host), "403"),
        "a page posts a form": (form(evil), "403"),
        "a page of no origin posts a form": (form("Origin: null"), "403"),
        "a page that came from here posts": (form(f"Origin: http://{host}"), "403"),
        "a page opens a WebSocket": (get(CONFIG, evil, "Upgrade: websocket", host=host), "403"),
    }
    await api.assert_answers(OPEN, cases)

    asks = [evil, "Access-Control-Request-Method: POST", "Access-Control-Request-Headers: authorization"]
    for target in (OPEN, GUARDED):
        reply = await provoke(target, request("OPTIONS", DRAIN, *asks, host=host))
        assert b"access-control-" not in reply.data.lower()
    await api.assert_unharmed()


@pytest.mark.timed
async def test_invalid_and_smuggled_requests_have_no_effect(api):
    # A proxy that goes by Content-Length sees one request. tidegate must not read a second one after the last chunk.
    body = b"0\r\n\r\n" + request("POST", DRAIN, WRITER)
    chunked, length = "Transfer-Encoding: chunked", f"Content-Length: {len(body)}"
    cases = {
        "a length and chunks, with a drain inside": (get("/healthz", length, chunked, body=body, close=False), "200"),
        "chunks and a length": (get("/healthz", chunked, length, body=body, close=False), "200"),
        "an unknown encoding and a length": (get("/healthz", "Transfer-Encoding: xchunked", length, body=body), "400"),
        "chunks in HTTP/1.0": (get("/healthz", chunked, body=body, version="HTTP/1.0"), "400"),
        "a space before the colon": (get("/healthz", "Transfer-Encoding : chunked", length, body=body), "400"),
        "two lengths": (get("/healthz", "Content-Length: 0", length, body=body), "400"),
        "a length below zero": (get(CONFIG, READER, "Content-Length: -1"), "400"),
        "a length of more than 64 bits": (get(CONFIG, READER, "Content-Length: 99999999999999999999"), "400|413"),
        "a body of an exabyte, announced": (get(CONFIG, "Content-Length: 1152921504606846976"), "401"),
        "a body of a megabyte": (request("POST", DRAIN, WRITER, "Content-Length: 1000000", body=b"x" * 1_000_000), "413|closed"),
        "invalid chunks": (request("POST", DRAIN, WRITER, chunked, body=b"zz\r\nhello\r\n0\r\n\r\n"), "400|closed"),
        "a chunk of 2^64 bytes": (request("POST", DRAIN, WRITER, chunked, body=b"10000000000000000\r\n"), "400|closed"),
        "a header with a line end of its own": (get(CONFIG, f"X: a\r{READER}"), "400"),
        "a header with a zero byte": (get(CONFIG, "X: a\0b"), "400"),
        "a folded header": (get(CONFIG, "X: a", f" {READER}"), "400"),
        "a megabyte of header": (get(CONFIG, "X: " + "a" * 1_000_000), "431|closed"),
        "ten thousand headers": (get(CONFIG, *["X: a"] * 10_000), "431|closed"),
        "HTTP/0.9": (b"GET /api/v1/config\r\n", "400|closed"),
        "HTTP/2": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(9), "400|closed"),
        "a TLS hello": (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + random.randbytes(512), "400|closed"),
        "an MQTT CONNECT": (mqtt.connect(mqtt.Connect("a")), "400|closed"),
        "random bytes": (random.randbytes(100_000), "400|closed"),
        "a thousand requests at once": (get(CONFIG, close=False) * 999 + get(CONFIG), "1000 x 401"),
        "a thousand health checks at once": (get("/healthz", close=False) * 999 + get("/healthz"), "1000 x 200"),
    }
    await api.assert_answers(GUARDED, cases)


def connect(head=b""):
    stream = socket.create_connection((GUARDED.host, GUARDED.port), timeout=30)
    stream.sendall(head)
    return stream


def flood(head, seconds):
    """Keeps a thousand connections open, and replaces each that is closed. Returns how many were."""
    poll, streams, closed = select.poll(), {}, 0
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        while len(streams) < 1000:
            stream = connect(head)
            streams[stream.fileno()] = stream
            poll.register(stream, select.POLLIN)
        for descriptor, _ in poll.poll(100):
            poll.unregister(descriptor)
            streams.pop(descriptor).close()
            closed += 1
    for stream in streams.values():
        stream.close()
    return closed


@contextlib.contextmanager
def never_reading(data):
    """Uses all connections for requests, and reads no answer."""
    with contextlib.ExitStack() as streams:
        for _ in range(CONNECTIONS_MAX):
            stream = streams.enter_context(socket.socket())
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            stream.connect((GUARDED.host, GUARDED.port))
            stream.setblocking(False)
            with contextlib.suppress(OSError):
                while stream.send(data):
                    pass
        yield


@pytest.mark.long
@pytest.mark.timed
async def test_crowds_use_up_neither_connections_nor_memory(api, quick):
    before_kib = api.rss_kib()
    for head in (b"GET /healthz HTTP/1.1\r\nX: ", get("/healthz", "Content-Length: 60000")):
        replies = await asyncio.gather(*(provoke(GUARDED, head, slowly=b"a" * 1000, byte_s=0.1) for _ in range(50)))
        assert max(reply.closed_after_s for reply in replies) < REQUEST_S_MAX
        await api.assert_unharmed()

    for head in (b"", b"GET /healthz HT"):
        assert flood(head, seconds=2 if quick else 10) > 0
        await api.assert_unharmed()

    with never_reading(get("/metrics", READER, close=False) * 50):
        await api.assert_unharmed()
    with never_reading(get("/api/v1/events", READER, "Accept: text/event-stream", close=False)):
        await api.write(*[f"{DRAIN}?reason={'x' * 100}", UNDRAIN] * (100 if quick else 1000))
        await api.assert_unharmed()

    await eventually(api.logged_writes, lambda lines: lines == api.writes)
    assert api.rss_kib() - before_kib <= GROWTH_KIB_MAX


@pytest.mark.timed
async def test_response_times_do_not_show_how_much_of_a_token_is_right(api, quick):
    """They may show its length. A guess of another length skips the comparison, so its time is the scale for a difference."""
    guesses = {"first": "x" + WRITE_TOKEN[1:], "last": WRITE_TOKEN[:-1] + "x", "longer": WRITE_TOKEN + "x"}
    times_s = {name: [] for name in guesses}
    with connect() as stream:
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        for _ in range(2000 if quick else 5000):
            for name in random.sample(sorted(guesses), len(guesses)):
                data = get(CONFIG, f"Authorization: Bearer {guesses[name]}", close=False)
                begin = time.perf_counter()
                stream.sendall(data)
                answer = stream.recv(65536)
                times_s[name].append(time.perf_counter() - begin)
                assert statuses(answer) == "401"
    # Guesses of the same round meet the same load of the machine.
    leak_us, scale_us = (1e6 * statistics.median(map(operator.sub, times_s["last"], times_s[other])) for other in ("first", "longer"))
    assert abs(leak_us) <= max(5, abs(scale_us) / 2)
    await api.assert_unharmed()


async def test_each_write_is_one_line_of_the_log_and_an_event(api):
    await api.write(f"{DRAIN}?reason=a%0aline%20of%20its%20own%20operator%20x", UNDRAIN)
    await api.write(*(f"{ENDPOINT}/{order}?value={value}" for order in ("weight", "max") for value in ("5", "reset")))
    await api.write("/api/v1/clients/nobody/kick", "/api/v1/reload?check", "/api/v1/reload", "/api/v1/log/info")
    await eventually(api.logged_writes, lambda lines: lines == api.writes)

    latest = json.loads(await api.ask("GET", "/api/v1/events?limit=1"))["events"][-1]["number"]
    await api.write("/api/v1/log/off", DRAIN, UNDRAIN, "/api/v1/log/info")
    events = json.loads(await api.ask("GET", f"/api/v1/events?after={latest}"))["events"]
    assert sum(event["text"].startswith("operator ") for event in events) == 4
    await api.assert_unharmed()
