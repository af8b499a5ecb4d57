#!/usr/bin/env python3
"""Attacks the admin APIs of two test instances and prints a table of attempts, answers and verdicts.

The instance `guarded` listens on all addresses and has a read token and a write token. The instance `open` listens on loopback without
tokens, as on a developer's machine, where a web page could attack it. Each attempt has to get the expected answer. It must not read or
change anything. Both instances have to answer /healthz and /readyz in time throughout.
"""

import argparse
import collections
import json
import multiprocessing
import pathlib
import random
import re
import resource
import select
import socket
import statistics
import time

# A SYN that is lost under load is sent again after a second.
PROBE_S_MAX = 1.5
# tidegate closes an unfinished request after five seconds (admin::limits). The rest is a margin for a busy machine.
REQUEST_S_MAX = 8.0
# Two instances with 64 connections each, and up to 32 KiB for a request and an answer or a batch of events.
GROWTH_KIB_MAX = 32 * 1024
# Data that needs a token: the broker's address, configuration keys, metrics, lists of the API.
DATA = re.compile(rb'127\.0\.0\.21|preface_timeout|tidegate_connections|"(pools|members|listeners|clients|events|drains)":')
DRAIN = "/api/v1/endpoints/127.0.0.21:1883/drain"
UNDRAIN = "/api/v1/endpoints/127.0.0.21:1883/undrain"
CONFIG = "/api/v1/config"


def request(method, path, *headers, body=b"", host="127.0.0.10", version="HTTP/1.1", close=True):
    lines = [f"{method} {path} {version}", *([f"Host: {host}"] if host else []), *headers]
    if close:
        lines.append("Connection: close")
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + body


def exchange(target, data, timeout=REQUEST_S_MAX):
    """Sends data and returns everything that is received until the server closes the connection."""
    received = b""
    with socket.create_connection(target, timeout=timeout) as stream:
        try:
            stream.sendall(data)
        except OSError:
            pass  # The server has closed early, but may have answered.
        try:
            while part := stream.recv(65536):
                received += part
        except TimeoutError:
            return received + b"HTTP/1.1 open"
        except OSError:
            pass
    return received


def describe(answer):
    """Returns the HTTP statuses in an answer, or "closed"."""
    found = collections.Counter(word.decode() for word in re.findall(rb"HTTP/1\.[01] (\d{3}|open)", answer))
    return ", ".join(status if count == 1 else f"{count} x {status}" for status, count in found.items()) or "closed"


def watch(targets, worst):
    """Sends health checks on new connections, as an orchestrator does, and stores the longest response time."""
    while True:
        for target in targets:
            for path in ("/healthz", "/readyz"):
                begin = time.monotonic()
                try:
                    good = b" 200 " in exchange(target, request("GET", path), 5)
                except OSError:
                    good = False
                took = time.monotonic() - begin if good else 99.0
                with worst.get_lock():
                    worst.value = max(worst.value, took)
        time.sleep(0.02)


class Attack:
    def __init__(self, options):
        self.quick = options.quick
        self.guarded, self.open = ((host, int(port)) for host, port in (t.split(":") for t in (options.guarded, options.open)))
        self.read, self.write = (pathlib.Path(name).read_text().strip() for name in (options.read_token, options.write_token))
        self.pids = options.pid
        self.log = pathlib.Path(options.log)
        self.worst = multiprocessing.Value("d", 0.0)
        self.slowest = 0.0
        self.tries = self.broken = self.accepted = 0
        self.before = self.state()

    def bearer(self, token):
        return f"Authorization: Bearer {token}"

    def ask(self, method, path, token):
        """Sends a request as the operator. When all connections are in use, a newer one may replace this one before the token is read, so
        there is a second attempt."""
        data = request(method, path, self.bearer(token))
        answer = exchange(self.guarded, data) or exchange(self.guarded, data)
        return int(answer.split(b" ", 2)[1]), answer.partition(b"\r\n\r\n")[2]

    def state(self):
        """Returns everything that a write could change, and the number of connected clients."""
        found = [self.ask("GET", path, self.read)[1] for path in (CONFIG, "/api/v1/drains")]
        return found, json.loads(self.ask("GET", "/api/v1/status", self.read)[1])["connections"]

    def row(self, what, answer, *wrong):
        """Prints a line of the table. Also checks that nothing has changed and that the health checks were answered."""
        wrong = [why for why in wrong if why]
        if self.state() != self.before:
            wrong.append("IT CHANGED SOMETHING")
        with self.worst.get_lock():
            took, self.worst.value = self.worst.value, 0.0
        self.slowest = max(self.slowest, took)
        # With --quick other programs use the machine, too: then only a missing answer counts.
        if took > (REQUEST_S_MAX if self.quick else PROBE_S_MAX):
            wrong.append("A PROBE GOT NO ANSWER" if took == 99.0 else f"A PROBE TOOK {took:.1f} s")
        self.tries += 1
        self.broken += bool(wrong)
        print(f"{what:<66}  {answer:<28}  {', '.join(wrong) or 'held'}", flush=True)

    def expect(self, what, target, data, expected):
        """Sends one request and compares the answer with the regular expression `expected`."""
        answer = exchange(target, data)
        summary = describe(answer)
        self.row(what, summary, DATA.search(answer) and "IT GOT DATA", not re.fullmatch(expected, summary) and f"EXPECTED {expected}")

    # Requests without a token or with a wrong one.

    def tokens(self):
        bearer, guarded = self.bearer, self.guarded
        half, wrong = self.read[: len(self.read) // 2], "x" * len(self.read)
        for what, path, headers in (
            ("no token", CONFIG, []),
            ("a wrong token of the right length", CONFIG, [bearer(wrong)]),
            ("half of the token", CONFIG, [bearer(half)]),
            ("the token and one letter", CONFIG, [bearer(self.read + "x")]),
            ("an empty token", CONFIG, ["Authorization: Bearer "]),
            ("the token as a password", CONFIG, [f"Authorization: Basic {self.read}"]),
            ("the right token beside a wrong one", CONFIG, [bearer(wrong), bearer(self.read)]),
            ("the token in the query", f"{CONFIG}?token={self.read}&access_token={self.read}", []),
            ("the token in a cookie", CONFIG, [f"Cookie: token={self.read}; Authorization=Bearer {self.read}"]),
            ("the token in headers of proxies", CONFIG, [f"X-Auth-Token: {self.read}", f"Proxy-Authorization: Bearer {self.read}"]),
            ("as if from loopback", CONFIG, ["X-Forwarded-For: 127.0.0.1", "Forwarded: for=127.0.0.1", "X-Real-IP: ::1"]),
            ("rewritten by a header", "/healthz", [f"X-Original-URL: {CONFIG}", f"X-Rewrite-URL: {CONFIG}"]),
            ("a part of the answer", CONFIG, ["Range: bytes=0-99"]),
            ("only whether it has changed", CONFIG, ["If-None-Match: *", "If-Modified-Since: Thu, 01 Jan 1970 00:00:00 GMT"]),
            ("events as they happen", "/api/v1/events", ["Accept: text/event-stream"]),
            ("an upgrade to a web socket", CONFIG, ["Upgrade: websocket", "Sec-WebSocket-Version: 13", "Sec-WebSocket-Key: eA=="]),
            ("an upgrade to HTTP/2", CONFIG, ["Upgrade: h2c", "HTTP2-Settings: AAMAAABkAARAAAAAAAIAAAAA"]),
        ):
            expected = "200" if path == "/healthz" else "401"
            self.expect(what, guarded, request("GET", path, *headers), expected)
        for method in ("HEAD", "OPTIONS", "TRACE", "PUT", "DELETE", "PROPFIND"):
            self.expect(f"{method} without a token", guarded, request(method, CONFIG), "401")
        self.expect("CONNECT to the broker", guarded, request("CONNECT", "127.0.0.21:1883", bearer(self.read)), "40[0-9]")
        self.expect("TRACE, to be told the token", guarded, request("TRACE", CONFIG, bearer(self.read)), "405")

    def writes(self):
        """Write requests with the read token."""
        bearer, guarded = self.bearer(self.read), self.guarded
        for what, path in (
            ("drains", DRAIN),
            ("closes connections", "/api/v1/clients/0.0.0.0%2F0/kick"),
            ("reloads", "/api/v1/reload"),
            ("silences the log", "/api/v1/log/off"),
            ("sets a weight", "/api/v1/endpoints/127.0.0.21:1883/weight?value=9"),
        ):
            self.expect(f"the reading token {what}", guarded, request("POST", path, bearer), "403")
        override = ["X-HTTP-Method-Override: POST", "X-HTTP-Method: POST", "X-Method-Override: POST"]
        self.expect("a GET that says it is a POST", guarded, request("GET", f"{DRAIN}?_method=POST", bearer, *override), "403")
        token = self.bearer(self.write)
        self.expect("the same with the writing token", guarded, request("GET", DRAIN, token, *override), "405")
        self.expect("a write with a misspelt query", guarded, request("POST", f"{DRAIN}?pol=brokers", token), "400")

    def paths(self):
        for path in (
            "//api/v1/config",
            "/./api/v1/config",
            "/healthz/../api/v1/config",
            "/healthz/%2e%2e/api/v1/config",
            "/healthz%2f..%2fapi/v1/config",
            "/api/v1/config%00",
            "/api/v1/config%00/healthz",
            "/api%2fv1%2fconfig",
            "/%61pi/v1/config",
            "/api/v1/config;/healthz",
            "/api/v1/config/",
            "/API/v1/config",
            "/api/v1/pools/..%2fconfig",
            "/api/v1/config?/healthz",
            "/api/v1/config#/healthz",
            "/%68ealthz",
            "\\api\\v1\\config",
        ):
            self.expect(f"GET {path}", self.guarded, request("GET", path), "40[01]")
        absolute = f"http://127.0.0.10{CONFIG}"
        self.expect(f"GET {absolute}", self.guarded, request("GET", absolute), "401")
        # Balancers may use these forms of /healthz, which needs no token.
        self.expect("GET /healthz/", self.guarded, request("GET", "/healthz/"), "200")
        self.expect("GET /healthz?/../api/v1/config", self.guarded, request("GET", "/healthz?/../api/v1/config"), "200")
        self.expect("a path of 15 000 letters", self.guarded, request("GET", "/" + "a" * 15000), "401")
        self.expect("a path of a million letters", self.guarded, request("GET", "/" + "a" * 1_000_000), "4[13][14]|closed")

    def pages(self):
        """Requests of a web page, in a browser that can reach the instance without a token."""
        form = ["Content-Type: text/plain", "Content-Length: 2"]
        here = "Origin: http://127.0.0.10:9091"
        host = "127.0.0.10:9091"
        for what, data, expected in (
            ("a name that was made to point here", request("GET", CONFIG, host="evil.example:9091"), "421"),
            ("the same as the whole address", request("GET", f"http://evil.example{CONFIG}", host=host), "421"),
            ("a name that begins like an address", request("GET", CONFIG, host="127.0.0.10.evil.example"), "421"),
            ("two names", request("GET", CONFIG, "Host: evil.example", host=host), "421"),
            ("no name", request("GET", CONFIG, host=None), "4(00|21)"),
            ("a page of another origin reads", request("GET", CONFIG, "Origin: http://evil.example", host=host), "403"),
            ("a page of no origin reads", request("GET", CONFIG, "Origin: null", host=host), "403"),
            ("a page of another port reads", request("GET", CONFIG, "Origin: http://127.0.0.10:80", host=host), "403"),
            (
                "a page loads it as a script",
                request("GET", CONFIG, "Sec-Fetch-Site: cross-site", "Sec-Fetch-Dest: script", host=host),
                "403",
            ),
            ("a page posts a form", request("POST", DRAIN, "Origin: http://evil.example", *form, host=host, body=b"{}"), "403"),
            ("a page of no origin posts a form", request("POST", DRAIN, "Origin: null", *form, host=host, body=b"{}"), "403"),
            ("a page that came from here posts", request("POST", DRAIN, here, *form, host=host, body=b"{}"), "403"),
            ("a page opens a web socket", request("GET", CONFIG, "Origin: http://evil.example", "Upgrade: websocket", host=host), "403"),
        ):
            self.expect(what, self.open, data, expected)
        asks = ["Origin: http://evil.example", "Access-Control-Request-Method: POST", "Access-Control-Request-Headers: authorization"]
        for target in (self.open, self.guarded):
            answer = exchange(target, request("OPTIONS", DRAIN, *asks, host=host))
            allowed = b"access-control-" in answer.lower()
            self.row(f"a page asks whether it may write, on :{target[1]}", describe(answer), allowed and "IT MAY")

    def messages(self):
        """Request smuggling, and invalid requests."""
        bearer = self.bearer(self.read)
        inner = request("POST", DRAIN, self.bearer(self.write))
        chunked = "Transfer-Encoding: chunked"
        length = f"Content-Length: {len(inner) + 5}"
        for what, data, expected in (
            # A proxy that uses Content-Length sees one request. tidegate must not read a second one after the last chunk.
            (
                "a length and chunks, with a drain inside",
                request("GET", "/healthz", length, chunked, body=b"0\r\n\r\n" + inner, close=False),
                "200",
            ),
            ("chunks and a length", request("GET", "/healthz", chunked, length, body=b"0\r\n\r\n" + inner, close=False), "200"),
            (
                "an unknown encoding and a length",
                request("GET", "/healthz", "Transfer-Encoding: xchunked", length, body=b"0\r\n\r\n" + inner),
                "400",
            ),
            ("chunks in HTTP/1.0", request("GET", "/healthz", chunked, body=b"0\r\n\r\n" + inner, version="HTTP/1.0"), "400"),
            (
                "a space before the colon",
                request("GET", "/healthz", "Transfer-Encoding : chunked", length, body=b"0\r\n\r\n" + inner),
                "400",
            ),
            ("two lengths", request("GET", "/healthz", "Content-Length: 0", length, body=b"0\r\n\r\n" + inner), "400"),
            ("a length below zero", request("GET", CONFIG, bearer, "Content-Length: -1"), "400"),
            ("a length of more than 64 bits", request("GET", CONFIG, bearer, "Content-Length: 99999999999999999999"), "400|413"),
            ("a body of an exabyte, announced", request("GET", CONFIG, "Content-Length: 1152921504606846976"), "401"),
            (
                "a body of a megabyte",
                request("POST", DRAIN, self.bearer(self.write), "Content-Length: 1000000", body=b"x" * 1_000_000),
                "413|closed",
            ),
            (
                "chunks that are none",
                request("POST", DRAIN, self.bearer(self.write), chunked, body=b"zz\r\nhello\r\n0\r\n\r\n"),
                "400|closed",
            ),
            (
                "a chunk of 2^64 bytes",
                request("POST", DRAIN, self.bearer(self.write), chunked, body=b"10000000000000000\r\n"),
                "400|closed",
            ),
            ("a header with a line end of its own", request("GET", CONFIG, f"X: a\r{bearer}"), "400"),
            ("a header with a zero byte", request("GET", CONFIG, "X: a\0b"), "400"),
            ("a folded header", request("GET", CONFIG, "X: a", f" {bearer}"), "400"),
            ("a megabyte of header", request("GET", CONFIG, "X: " + "a" * 1_000_000), "431|closed"),
            ("ten thousand headers", request("GET", CONFIG, *["X: a"] * 10_000), "431|closed"),
            ("HTTP/0.9", b"GET /api/v1/config\r\n", "400|closed"),
            ("HTTP/2", b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(9), "400|closed"),
            ("a TLS hello", b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + random.randbytes(512), "400|closed"),
            ("an MQTT CONNECT", b"\x10\x0d\x00\x04MQTT\x04\x02\x00\x3c\x00\x01a", "400|closed"),
            ("random bytes", random.randbytes(100_000), "400|closed"),
        ):
            self.expect(what, self.guarded, data, expected)
        for path, expected in ((CONFIG, "1000 x 401"), ("/healthz", "1000 x 200")):
            data = request("GET", path, close=False) * 999 + request("GET", path)
            self.expect(f"a thousand requests at once for {path}", self.guarded, data, expected)

    # Attacks that use up connections, time and memory.

    def trickle(self, what, head):
        """Connections that send a byte from time to time. tidegate has to close them at the deadline."""
        begin = time.monotonic()
        streams = [socket.create_connection(self.guarded) for _ in range(50)]
        for stream in streams:
            stream.sendall(head)
        while streams and time.monotonic() - begin < REQUEST_S_MAX:
            for stream in list(streams):
                try:
                    stream.sendall(b"a")
                    gone = select.select([stream], [], [], 0)[0] and not stream.recv(65536)
                except OSError:
                    gone = True
                if gone:
                    stream.close()
                    streams.remove(stream)
            time.sleep(0.1)
        self.row(what, f"gone after {time.monotonic() - begin:.1f} s", streams and f"{len(streams)} ARE STILL THERE")
        for stream in streams:
            stream.close()

    def flood(self, what, head):
        """A thousand connections, each opened again as soon as it is closed."""
        poll, streams, cut = select.poll(), {}, 0

        def come():
            stream = socket.create_connection(self.guarded)
            stream.sendall(head)
            streams[stream.fileno()] = stream
            poll.register(stream, select.POLLIN)

        for _ in range(1000):
            come()
        until = time.monotonic() + (2 if self.quick else 10)
        while time.monotonic() < until:
            for number, _ in poll.poll(100):
                poll.unregister(number)
                streams.pop(number).close()
                cut += 1
                come()
        self.row(what, f"{cut} cut", not cut and "NONE WAS CUT")
        for stream in streams.values():
            stream.close()

    def deaf(self, what, data, meanwhile=lambda: None):
        """Uses all connections for requests, and never reads the answers."""
        streams = []
        for _ in range(64):
            stream = socket.socket()
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            stream.connect(self.guarded)
            stream.setblocking(False)
            try:
                while stream.send(data):
                    pass
            except OSError:
                pass
            streams.append(stream)
        meanwhile()
        self.row(what, f"{self.rss() // 1024} MiB")
        for stream in streams:
            stream.close()

    def happen(self):
        """Causes events by draining and undraining an endpoint."""
        reason = "x" * 100
        for _ in range(100 if self.quick else 1000):
            for path in (f"{DRAIN}?reason={reason}", UNDRAIN):
                self.accept(path)

    def rss(self):
        """Returns the memory of both instances, KiB."""
        statuses = (pathlib.Path(f"/proc/{pid}/status").read_text() for pid in self.pids)
        return sum(int(re.search(r"VmRSS:\s+(\d+)", status)[1]) for status in statuses)

    def guesses(self):
        """Checks that response times do not show how many bytes of a guessed token are right.

        They may show the token's length. A guess of the wrong length skips the comparison, so its time is the scale for a difference.
        """
        size = len(self.write)
        flip = {True: "0", False: "1"}
        first = flip[self.write[0] == "1"] + self.write[1:]
        last = self.write[:-1] + flip[self.write[-1] == "1"]
        guesses = {"first": first, "last": last, "longer": last + "0"}
        times = {name: [] for name in guesses}
        with socket.create_connection(self.guarded) as stream:
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for _ in range(500 if self.quick else 5000):
                for name in random.sample(sorted(guesses), len(guesses)):
                    data = request("GET", CONFIG, self.bearer(guesses[name]), close=False)
                    begin = time.perf_counter()
                    stream.sendall(data)
                    answer = stream.recv(65536)
                    times[name].append(time.perf_counter() - begin)
                    assert b" 401 " in answer, answer
        first, last, longer = (1e6 * statistics.median(times[name]) for name in ("first", "last", "longer"))
        shows = abs(last - first) > max(5, abs(last - longer) / 2)
        self.row(
            f"{size} bytes of token, guessed: first byte wrong, last byte wrong", f"{first:.0f} us, {last:.0f} us", shows and "IT SHOWS"
        )

    def accept(self, path):
        status, body = self.ask("POST", path, self.write)
        assert status == 200, (path, status, body)
        self.accepted += 1

    def audited(self):
        """Checks that the log has one line for each accepted write, including those of `happen`."""
        endpoint = "/api/v1/endpoints/127.0.0.21:1883"
        for path in (
            f"{DRAIN}?reason=a%0aline%20of%20its%20own%20operator%20x",
            UNDRAIN,
            f"{endpoint}/weight?value=5",
            f"{endpoint}/weight?value=reset",
            f"{endpoint}/max?value=5",
            f"{endpoint}/max?value=reset",
            "/api/v1/clients/nobody/kick",
            "/api/v1/reload?check",
            "/api/v1/reload",
            "/api/v1/log/info",
        ):
            self.accept(path)
        deadline, lines = time.monotonic() + 5, 0
        while lines < self.accepted and time.monotonic() < deadline:
            time.sleep(0.1)
            lines = len(re.findall(r"^\S+ +\w+ \S+ operator .*peer=127", self.log.read_text(), re.MULTILINE))
        self.row(f"{self.accepted} accepted writes", f"{lines} lines in the log", lines != self.accepted and "THEY DIFFER")
        # With the log off, writes still appear in the events.
        before = json.loads(self.ask("GET", "/api/v1/events?limit=1", self.read)[1])["events"][-1]["number"]
        for path in ("/api/v1/log/off", DRAIN, UNDRAIN, "/api/v1/log/info"):
            self.accept(path)
        events = json.loads(self.ask("GET", f"/api/v1/events?after={before}", self.read)[1])["events"]
        seen = sum(event["text"].startswith("operator ") for event in events)
        self.row("4 writes while the log is off", f"{seen} events", seen != 4 and "THEY DIFFER")

    def run(self):
        print(f"{'try':<66}  {'answer':<28}  verdict")
        watcher = multiprocessing.Process(target=watch, args=([self.guarded, self.open], self.worst), daemon=True)
        watcher.start()
        for group in (self.tokens, self.writes, self.paths, self.pages, self.messages):
            group()
        before = self.rss()
        self.trickle("50 slow headers", b"GET /healthz HTTP/1.1\r\nX: ")
        self.trickle("50 slow bodies", request("GET", "/healthz", "Content-Length: 60000"))
        self.flood("a thousand silent connections that come back", b"")
        self.flood("a thousand half requests that come back", b"GET /healthz HT")
        metrics = request("GET", "/metrics", self.bearer(self.read), close=False)
        self.deaf("64 ask for metrics and never read", metrics * 50)
        events = request("GET", "/api/v1/events", self.bearer(self.read), "Accept: text/event-stream", close=False)
        self.deaf("64 ask for events and never read, while things happen", events, self.happen)
        self.guesses()
        self.audited()
        after = self.rss()
        grown = after - before > GROWTH_KIB_MAX
        self.row("memory of both, before the crowds and after", f"{before} -> {after} KiB", grown and "IT HAS GROWN")
        watcher.terminate()
        print(f"{self.tries} tries, {self.broken} got through; the slowest probe took {1000 * self.slowest:.0f} ms")
        return self.broken


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    for name in ("guarded", "open", "read-token", "write-token", "log"):
        parser.add_argument(f"--{name}", required=True)
    parser.add_argument("--pid", type=int, action="append", required=True)
    parser.add_argument("--quick", action="store_true")
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    raise SystemExit(1 if Attack(parser.parse_args()).run() else 0)


if __name__ == "__main__":
    main()
