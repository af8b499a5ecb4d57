"""The rows of the benchmark: which load, for how long, on which contenders, and in the same rounds as which other rows."""

import dataclasses
import fnmatch
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from . import loads
from .lineup import Entry
from .loads import PACED, Figures, Slice

# Buffer size for each kind of load. HAProxy and NGINX have a single setting for all traffic, so each row uses the best value for it.
MESSAGE_BUFFERS = {"haproxy": "16384", "nginx": "16k"}
IDLE_BUFFERS = {"haproxy": "16384", "nginx": "4k"}
BULK_BUFFERS = {"haproxy": "65536", "nginx": "64k"}

# The idle clients beside which connects are measured, as in a running fleet. Each takes two of a process's 20 000 descriptors.
CONNECTED = 9000

TIDEGATES = ("tidegate", "tidegate-b", "installed")
CLASSIC = (*TIDEGATES, "haproxy", "nginx")
PROXIES = (*CLASSIC, "envoy")
WITH_FLOOR = (*PROXIES, "floor")
WITH_CONTROL = (*WITH_FLOOR, "control")
WORKERS = ("tidegate-1", "tidegate-2", "haproxy-1", "haproxy-2")

# How much of a core the contender and the load had. If neither is near 1, they shared their cores with something else.
BUSY = ("cpu_share", "load_cpu_share")
# The figures of a row.
CPU = ("cpu_us", "rate", *BUSY)
PER_GB = ("cpu_s_per_gb", "p50_us", "p99_us", *BUSY)
DOWNLOADS = ("cpu_s_per_gb", "rate", *BUSY)
DURATION = ("seconds",)
REST = ("cpu_us", "wakeups")
LATENCY = ("p99_us", "p50_us", "cpu_us", *BUSY)
STORM = ("max_us", "p50_us", "all_s", "failed", *BUSY)
BYTES = ("bytes", "bytes_with_kernel")
CALLS = ("calls", "receive", "send", "sendto", "wait", "rest")


@dataclasses.dataclass(frozen=True)
class Group:
    """Rows that are measured in the same rounds, so that they can be compared with each other."""

    name: str
    # Its part of the time of a run, with the pilot.
    budget_s: float
    # For figures that hardly scatter. 0: a pilot decides.
    rounds: int = 0


# Together 28 minutes.
CPU_TIME = Group("CPU time", 380)
CONNECTS = Group("connects", 660)
SLOW_RECEIVERS = Group("slow receivers", 130)
DISTANCE = Group("distance", 80, rounds=3)
RESTING = Group("idle tier", 150, rounds=3)
WAITING = Group("latency", 120)
MEMORY = Group("memory", 80, rounds=3)
TWO_WORKERS = Group("two workers", 90)


@dataclasses.dataclass(frozen=True)
class Row:
    name: str
    title: str
    measure: Callable[[Slice], Figures]
    contenders: Sequence[str]
    # Contenders are compared by the first.
    figures: Sequence[str] = CPU
    # None: it has rounds of its own, and is measured only on request.
    shared_group: Group | None = None
    # The speed of a shared machine changes within seconds, so short slices close together are compared best.
    seconds: float = 0.25
    buffers: Mapping[str, str] = dataclasses.field(default_factory=lambda: MESSAGE_BUFFERS)
    # The folder in scripts/bench with the additional listeners that it needs.
    listeners: str = ""

    @property
    def group(self) -> Group:
        return self.shared_group or Group(self.name, 60, rounds={BYTES: 3, CALLS: 3}.get(self.figures, 0))

    def entry(self, contender: str) -> Entry:
        # A process that has served other clients has memory to spare.
        reserved_for = self.name if self.figures == BYTES else ""
        buffer = self.buffers.get(contender.partition("-")[0], "")
        connected = CONNECTED if self.group == CONNECTS else 0
        return Entry(contender, self.listeners, buffer, reserved_for, accepts_singly=self.figures == STORM, connected=connected)


def _load(function: Callable[..., Figures], *args: object, **more: object) -> Callable[[Slice], Figures]:
    return lambda turn: function(turn, *args, **more)


_messages, _connects = partial(_load, loads.messages), partial(_load, loads.connects)


def _published() -> list[Row]:
    # With reads this small, the clients are the bottleneck, and the sockets towards them are mostly full.
    large = _load(loads.bulk, "p256", "firmware", connections=8, read=4096)

    def handshakes(name: str, title: str, load: Callable[[Slice], Figures], contenders: Sequence[str]) -> Row:
        return Row(f"connect-tls-{name}", f"new connection, TLS, {title}", load, (*contenders, "haproxy-b"), CPU, CONNECTS)

    return [
        Row("qos1-plain", "message, plain", _messages("plain"), WITH_FLOOR, CPU, CPU_TIME),
        Row("qos1-tls", "message, TLS", _messages("p256"), WITH_CONTROL, CPU, CPU_TIME),
        Row("qos1-wss", "message, WebSocket over TLS", _messages("wss"), PROXIES, CPU, CPU_TIME, listeners="websocket"),
        Row("connect-plain", "new connection, plain", _connects("plain", at_once=32), WITH_FLOOR, CPU, CONNECTS),
        Row("connect-plain-empty", "new connection, plain, empty brokers", _connects("plain", at_once=32), WITH_FLOOR, CPU, CPU_TIME),
        Row("connect-plain-paced", "new connection, plain, 200/s", _load(loads.paced_connects, 200), CLASSIC, CPU, CONNECTS, 0.5),
        handshakes("p256", "P-256", _connects("p256"), WITH_CONTROL),
        handshakes("resumed", "resumed", _connects("p256", "resumed"), WITH_FLOOR),
        handshakes("rsa", "RSA-2048", _connects("rsa", at_once=4), PROXIES),
        handshakes("mutual", "client certificate", _connects("mutual", at_once=8), PROXIES),
        Row("bulk-tls-down", "bulk to clients, TLS", _load(loads.bulk, "p256", "down"), WITH_CONTROL, PER_GB, CPU_TIME, 0.25, BULK_BUFFERS),
        Row("bulk-tls-large", "bulk to clients, TLS, packets of 256 KiB", large, WITH_FLOOR, PER_GB, CPU_TIME, 0.25, BULK_BUFFERS),
        Row("bulk-tls-slow", "bulk to slow receivers, TLS", loads.downloads, PROXIES, DOWNLOADS, SLOW_RECEIVERS, 1.5, BULK_BUFFERS),
        Row("distant-tls", "download over 200 ms, TLS", loads.distant_download, PROXIES, DURATION, DISTANCE, 2, BULK_BUFFERS),
        Row("at-rest", "a second of an idle instance", loads.at_rest, (*TIDEGATES, "haproxy", "envoy"), REST, RESTING, 10),
        Row("qos1-tls-paced", "message, TLS, 10k/s", _messages("p256", rate=PACED), PROXIES, LATENCY, WAITING, 0.5),
        Row("storm", "message beside a reconnect storm", _load(loads.storm, "p256"), PROXIES, STORM, WAITING),
        Row("idle-plain", "idle connection, plain", _load(loads.idle, "plain"), PROXIES, BYTES, MEMORY, 0.25, IDLE_BUFFERS),
        Row("idle-tls", "idle connection, TLS", _load(loads.idle, "p256"), PROXIES, BYTES, MEMORY, 0.25, IDLE_BUFFERS),
        Row("workers-qos1", "message, TLS, one and two workers", _messages("p256"), WORKERS, CPU, TWO_WORKERS),
        Row("workers-connect", "new connection, TLS, P-256, one and two workers", _connects("p256"), WORKERS, CPU, TWO_WORKERS),
    ]


def _for_developers() -> list[Row]:
    rows = []
    for kind, word, listener in (("plain", "plain", "plain"), ("tls", "TLS", "p256")):
        # One message is under way at a time, so none shares a call with another, however busy the machine is.
        alone = _load(loads.syscalls, "qos1", listener, payload=64, connections=1)
        burst = _load(loads.idle, listener, has_burst=True)
        rows += [
            Row(f"syscalls-{kind}", f"system calls of a message, {word}", alone, WITH_FLOOR, CALLS, seconds=4),
            Row(f"qos1-{kind}-1024", f"message of 1024 B, {word}", _messages(listener, payload=1024), WITH_FLOOR),
            Row(f"qos1-{kind}-crowd", f"message, {word}, 1000 connections", _messages(listener, connections=1000), WITH_FLOOR),
            Row(f"idle-{kind}-burst", f"idle connection after a burst, {word}", burst, PROXIES, BYTES, seconds=3, buffers=IDLE_BUFFERS),
        ]
    handshakes = _load(loads.syscalls, "connects", "p256", connections=4)
    admitted = _load(loads.storm, "admitted")
    rows += [
        Row("syscalls-connect-tls", "system calls of a new connection, TLS", handshakes, WITH_FLOOR, CALLS, seconds=2),
        Row("qos1-plain-paced", "message, plain, 10k/s", _messages("plain", rate=PACED), WITH_FLOOR, LATENCY, seconds=0.5),
        Row("qos1-limited", "message, plain, mqtt.limits", _messages("limited"), TIDEGATES, listeners="refused"),
        Row("qos1-sealed", "message, TLS, TLS to brokers", _messages("sealed"), CLASSIC, listeners="edge"),
        Row("qos1-ws", "message, WebSocket", _messages("ws"), CLASSIC, listeners="websocket"),
        Row("connect-tls-hybrid", "new connection, TLS, X25519MLKEM768", _connects("p256", "hybrid"), TIDEGATES),
        Row("beside-handshakes", "message beside 400 clients with RSA handshakes", loads.beside_handshakes, PROXIES, LATENCY, seconds=2),
        Row("storm-admitted", "message beside a storm, admission of 2000 a second", admitted, TIDEGATES, STORM, listeners="storm"),
    ]
    for kind, listener, direction in (("plain", "plain", "up"), ("plain", "plain", "down"), ("tls", "p256", "up")):
        load = _load(loads.bulk, listener, direction)
        rows.append(Row(f"bulk-{kind}-{direction}", f"bulk {direction}, {kind}", load, WITH_FLOOR, PER_GB, buffers=BULK_BUFFERS))
    for listener, title in (("many", "one of 200 certificates"), ("sealed", "TLS to brokers")):
        rows.append(
            Row(f"connect-tls-{listener}", f"new connection, TLS, {title}", _connects(listener), CLASSIC, seconds=1, listeners="edge")
        )
    for name, title, load in (
        ("accept", "address, at accept, 5k/s", loads.flood),
        ("hello", "ClientHello of TLS 1.1", _load(loads.refused, "mutual", "old-hello", "tls_failed")),
        ("certificate", "no client certificate", _load(loads.refused, "mutual", "connect", "tls_failed")),
        ("connect", "client id, at CONNECT", _load(loads.refused, "ruled", "connect", "denied")),
        ("connack", "by the broker, code 5", _load(loads.refused, "passed", "connect", "connect_refused")),
    ):
        figures = (*CPU, "sent_bytes", "log_lines")
        rows.append(
            Row(f"refused-{name}", f"refused client: {title}", load, (*TIDEGATES, "haproxy"), figures, seconds=1, listeners="refused")
        )
    for name, word in (("ws", "WebSocket"), ("wss", "WebSocket over TLS")):
        row = partial(Row, contenders=CLASSIC, listeners="websocket")
        rows += [
            row(f"connect-{name}", f"new connection, {word}", _connects(name)),
            row(f"idle-{name}", f"idle connection, {word}", _load(loads.idle, name), figures=BYTES, buffers=IDLE_BUFFERS),
        ]
    return rows


PUBLISHED = _published()
ROWS = {row.name: row for row in PUBLISHED + _for_developers()}


def select(patterns: Sequence[str]) -> list[Row]:
    """Without patterns, returns the published rows."""
    for pattern in patterns:
        if not fnmatch.filter(ROWS, pattern):
            raise SystemExit(f"no row is called {pattern}; --list names them")
    return [row for row in ROWS.values() if any(fnmatch.fnmatch(row.name, pattern) for pattern in patterns)] or PUBLISHED
