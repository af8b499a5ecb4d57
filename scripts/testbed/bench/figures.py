"""Which figures the manual shows, and which have a target."""

import dataclasses

from .results import Series
from .rows import CONNECTS, CPU_TIME, ROWS

# What the README compares the binary of `cargo install` with, and what the manual does.
PROXIES = {"haproxy": "HAProxy", "nginx": "NGINX", "envoy": "Envoy"}
OTHERS = PROXIES | {"floor": "baseline", "tidegate": "PGO build"}


@dataclasses.dataclass(frozen=True)
class Line:
    """A figure of the binary that `cargo install` makes, and its ratios to those of the others."""

    title: str
    row: str
    figure: str
    unit: str
    # Its title in the README, for readers who know none of our words. None: it is not there.
    in_readme: str | None = None

    def of(self, contender: str) -> Series:
        return Series(self.row, contender, self.figure)


@dataclasses.dataclass(frozen=True)
class Comparison:
    title: str
    above: Series
    below: Series


@dataclasses.dataclass(frozen=True)
class Target:
    title: str
    above: Series
    # None: the figure itself is compared with `most`.
    below: Series | None
    most: float


LINES = (
    Line("CPU time of a message, plain", "qos1-plain", "cpu_us", "µs", "CPU time of a message without TLS"),
    Line("CPU time of a message, TLS with X25519", "qos1-tls", "cpu_us", "µs", "CPU time of a message with TLS"),
    Line("CPU time of a message, WebSocket over TLS", "qos1-wss", "cpu_us", "µs"),
    Line("CPU time of a connect, plain", "connect-plain", "cpu_us", "µs", "CPU time of a new connection without TLS"),
    Line("the same, with empty brokers", "connect-plain-empty", "cpu_us", "µs"),
    Line("CPU time of a connect, plain, at 200 a second", "connect-plain-paced", "cpu_us", "µs", "the same, at an everyday 200 a second"),
    Line("CPU time of a connect, TLS with X25519, P-256 key", "connect-tls-p256", "cpu_us", "µs", "CPU time of a new connection with TLS"),
    Line("the same, resumed", "connect-tls-resumed", "cpu_us", "µs"),
    Line("the same, RSA-2048 key", "connect-tls-rsa", "cpu_us", "µs"),
    Line("the same, P-256 key and a client certificate", "connect-tls-mutual", "cpu_us", "µs"),
    Line("CPU time of a GB to clients, TLS with X25519", "bulk-tls-down", "cpu_s_per_gb", "s"),
    Line("the same, in large packets", "bulk-tls-large", "cpu_s_per_gb", "s"),
    Line("the same, to slow receivers", "bulk-tls-slow", "cpu_s_per_gb", "s"),
    Line("time of a download over 200 ms, TLS", "distant-tls", "seconds", "s"),
    Line("CPU time of an idle instance in a second", "at-rest", "cpu_us", "µs"),
    Line("its wake-ups", "at-rest", "wakeups", ""),
    Line("p99 of messages, TLS with X25519", "qos1-tls-paced", "p99_us", "µs"),
    Line("slowest message beside a storm of TLS with X25519", "storm", "max_us", "µs"),
    Line("idle connection, plain, without the kernel", "idle-plain", "bytes", "B"),
    Line("idle connection, plain, with the kernel", "idle-plain", "bytes_with_kernel", "B"),
    Line("idle connection, TLS with X25519, without the kernel", "idle-tls", "bytes", "B"),
    Line(
        "idle connection, TLS with X25519, with the kernel", "idle-tls", "bytes_with_kernel", "B", "memory of an idle connection with TLS"
    ),
)

# The lines that the manual also shows for a second HAProxy.
HANDSHAKES = tuple(line for line in LINES if "haproxy-b" in ROWS[line.row].contenders)


def between(title: str, row: str, above: str, below: str) -> Comparison:
    """Compares two contenders by the first figure of a row."""
    figure = ROWS[row].figures[0]
    return Comparison(title, Series(row, above, figure), Series(row, below, figure))


def _two_workers(title: str, row: str) -> dict[str, Comparison]:
    return {name: between(f"{title}, two workers / one", row, f"{name}-2", f"{name}-1") for name in ("tidegate", "haproxy")}


# Each compares a program with itself.
CHANGES = (
    _two_workers("CPU time of a TLS message with X25519", "workers-qos1"),
    _two_workers("CPU time of a TLS connect with X25519", "workers-connect"),
)
CONTROLS = tuple(between(f"{row.title}: control", row.name, "control", "tidegate") for row in ROWS.values() if "control" in row.contenders)


def published_ratios() -> list[Comparison]:
    ratios = [
        Comparison(f"{line.row}, {line.figure}: installed / {name}", line.of("installed"), line.of(name))
        for line in LINES
        for name in (*OTHERS, "haproxy-b")
    ]
    return ratios + [dataclasses.replace(one, title=f"{one.title}: {name}") for line in CHANGES for name, one in line.items()]


def _at_most(most: float, comparison: Comparison) -> Target:
    return Target(comparison.title, comparison.above, comparison.below, most)


def _figure(title: str, row: str, figure: str, most: float) -> Target:
    return Target(title, Series(row, "tidegate", figure), None, most)


TARGETS = (
    *(
        _at_most(1.10, between(f"{ROWS[row].title} / floor", row, "tidegate", "floor"))
        for row in ("qos1-tls", "connect-tls-p256", "connect-tls-resumed", "bulk-tls-down")
    ),
    *(_at_most(1.00, between(f"{ROWS[row].title} / Envoy", row, "tidegate", "envoy")) for row in ("bulk-tls-down", "bulk-tls-large")),
    _at_most(1.00, between("new connection, plain / NGINX", "connect-plain", "tidegate", "nginx")),
    _at_most(1.10, between("new connection, plain, 200/s / NGINX", "connect-plain-paced", "tidegate", "nginx")),
    *(_at_most(1.10, line["tidegate"]) for line in CHANGES),
    *(
        _at_most(1.00, between(f"{ROWS[row].title}, `cargo install` / NGINX", row, "installed", "nginx"))
        for row in ("qos1-plain", "connect-plain")
    ),
    *(
        _at_most(1.15, between(f"{row.title}, `cargo install` / PGO", row.name, "installed", "tidegate"))
        for row in ROWS.values()
        if row.group in (CPU_TIME, CONNECTS)
    ),
    _figure("wake-ups of an idle instance in a second", "at-rest", "wakeups", 20),
    _figure("recv per message, plain", "syscalls-plain", "receive", 2.02),
    _figure("send per message, plain", "syscalls-plain", "send", 2.02),
    _figure("other calls per message, plain", "syscalls-plain", "rest", 0.05),
    _figure("recv per message, TLS", "syscalls-tls", "receive", 2.02),
    _figure("send per message, TLS", "syscalls-tls", "send", 2.02),
    _figure("other calls per message, TLS", "syscalls-tls", "rest", 0.05),
    # ClientHello; Finished and CONNECT; CONNACK; the client's DISCONNECT; the broker's close.
    _figure("recv per TLS connect", "syscalls-connect-tls", "receive", 5.25),
    # ServerHello to Finished; CONNECT; ticket and CONNACK; close_notify.
    _figure("send per TLS connect", "syscalls-connect-tls", "sendto", 4.15),
)
