"""The benchmark rows and their targets."""

import dataclasses
import fnmatch
import pathlib
import re
import signal
import subprocess
import threading
import time

from .contenders import wait_for

# Buffer size for each kind of load. HAProxy and NGINX have a single setting for all traffic, so each row uses the best value for it.
MESSAGES = {"haproxy": "16384", "nginx": "16k"}
IDLE = {"haproxy": "16384", "nginx": "4k"}
BULK = {"haproxy": "65536", "nginx": "64k"}


@dataclasses.dataclass(frozen=True)
class Row:
    """A load, and the figures that are reported for it."""

    name: str
    title: str
    # Names of the reported figures. table.md compares the contenders by the first.
    figures: tuple
    run: object
    buffers: dict = dataclasses.field(default_factory=lambda: MESSAGES)
    # Whether the row is also measured without a proxy.
    direct: bool = True
    # Name prefixes of the contenders that support this row. Empty: all contenders.
    only: str | tuple = ""
    # The folder with the additional listeners that the row needs.
    listeners: str = ""


@dataclasses.dataclass(frozen=True)
class Target:
    """A line of the acceptance table."""

    title: str
    row: str
    figure: str
    most: float
    # The figure is divided by that of the best of these contenders. None: the figure itself is compared with `most`.
    peers: tuple | None = ("haproxy", "nginx")
    # If set, the figure is divided by tidegate's own figure in this row instead.
    other_row: str = ""


class Session:
    """The load generator, the contender and the settings for one measurement of a row."""

    def __init__(self, load, contender, seconds, warmup, idle_connections):
        self.load, self.contender, self.seconds, self.warmup, self.idle_connections = load, contender, seconds, warmup, idle_connections

    def params(self, tls, listener=None, **more):
        listener = listener or ("plain" if tls == "off" else "p256")
        more["target"] = f"{self.contender.address}:{self.contender.port(listener)}"
        more["transport"] = "ws" if listener in ("ws", "wss") else "tcp"
        more["pids"] = ",".join(str(pid) for pid in self.contender.pids())
        if self.contender.name != "direct":
            more["tls"] = tls
        return more | {"seconds": self.seconds, "warmup": self.warmup}


def cpu(answer):
    return {
        "cpu_us": answer["cpu_us_per_unit"],
        "rate": answer["rate"],
        "cpu_share": answer["cpu_share"],
        "load_cpu_share": answer["load_cpu_share"],
    }


def latency(answer):
    return {f"{name}_us": answer["latency_us"][name] for name in ("p50", "p99", "p999")}


def messages(tls, payload, connections, rate=0, listener=None):
    def run(session):
        params = session.params(tls, listener, payload=payload, connections=connections, rate=rate)
        answer = session.load.request("qos1", **params)
        if rate and abs(answer["rate"] / rate - 1) > 0.02:
            raise RuntimeError(f"{answer['rate']:.0f} messages a second instead of {rate}")
        return cpu(answer) | latency(answer)

    return run


def bulk(tls, direction):
    def run(session):
        answer = session.load.request("bulk", **session.params(tls, direction=direction, connections=4))
        speed = {"cpu_s_per_gb": answer["cpu_s_per_gb"], "gb_per_s": answer["rate"] / 1e9}
        # Latency of a small message on another connection during the transfer.
        beside = {"beside_p50_us": answer["latency_us"]["p50"], "beside_p99_us": answer["latency_us"]["p99"]}
        return cpu(answer) | speed | beside

    return run


def connects(tls, listener=None):
    def run(session):
        params = session.params(tls, listener, connections=32)
        if listener == "mutual":
            params["identity"] = session.contender.log.parent / "device.pem"
        answer = session.load.request("connects", **params)
        expected = answer["units"] if tls == "resumed" else 0
        if abs(answer["resumed"] - expected) > answer["units"] * 0.01:
            raise RuntimeError(f"{answer['resumed']} of {answer['units']} handshakes were resumed")
        return cpu(answer) | latency(answer) | {"failed": answer["failed"]}

    return run


def refused(listener, says, reason):
    """Measures refused clients. `reason` is the close reason that tidegate has to report."""

    def run(session):
        contender = session.contender
        params = session.params("full" if listener == "mutual" and says == "connect" else "off", listener, says=says, connections=32)
        before = lines(contender)
        answer = session.load.request("refused", **params)
        # Wait until the queued log lines are written.
        time.sleep(0.5)
        count = answer["refused"]
        if contender.name.startswith("tidegate"):
            called = sum(one["closed"].get(reason, 0) for one in contender.api("listeners")["listeners"])
            if called < 0.99 * count:
                raise RuntimeError(f"{called} of {count} were refused by {reason}")
        return cpu(answer) | {"sent_bytes": answer["received"] / count, "log_lines": 1000 * (lines(contender) - before) / count}

    return run


def flood(session):
    """Opens 5000 connections a second from a denied address, whether or not the clients see the refusal."""
    contender = session.contender
    before = lines(contender)
    answer = session.load.request("flood", **session.params("off", "denied", rate=5000))
    time.sleep(0.5)
    return cpu(answer) | {"sent_bytes": 0, "log_lines": 1000 * (lines(contender) - before) / answer["refused"]}


def lines(contender):
    """Returns the number of lines in the contender's log."""
    with open(contender.log, "rb") as log:
        return sum(part.count(b"\n") for part in iter(lambda: log.read(1 << 20), b""))


def beside_handshakes(session):
    """Measures message latency on an established plain connection while other clients connect with full RSA handshakes and leave."""
    params = session.params("full", "rsa", connections=400)
    contender = session.contender
    answer = session.load.request("connects", **params, beside=f"{contender.address}:{contender.port('plain')}")
    waits = {f"beside_{name}_us": answer["beside_us"][name] for name in ("p50", "p99")}
    # These get their own names, so that they are not mistaken for figures of the message.
    connects = {"connects": answer["rate"], "connect_cpu_us": answer["cpu_us_per_unit"]}
    return waits | connects | cpu(answer) | {"failed": answer["failed"]}


def storm(listener):
    """Measures how long clients wait when all reconnect at once, and the latency of clients that are already connected."""

    def run(session):
        contender = session.contender
        params = session.params("resumed", listener, connections=STORM)
        params["beside"] = f"{contender.address}:{contender.port('plain')}"
        # The other members have no listener with admission.
        issuer = contender.issuer if listener == "p256" else ""
        params["tickets"] = f"{issuer or contender.address}:{contender.port(listener)}"
        answer = session.load.request("storm", **params)
        if answer["resumed"] < 0.49 * STORM:
            raise RuntimeError(
                f"{answer['resumed']} of {STORM} handshakes were resumed, {answer['failed']} failed: {answer['first_error']}"
            )
        waits = {f"client_{name}_ms": answer["latency_us"][name] / 1000 for name in ("p50", "p99")}
        waits |= {f"beside_{name}_us": answer["beside_us"][name] for name in ("p50", "p99")}
        return {"all_s": answer["all_s"], "failed": answer["failed"]} | waits | cpu(answer)

    return run


def with_status_pages(session):
    """Measures message latency with 9000 clients, first without and then with ten open status pages."""
    params = session.params("off", payload=64, connections=9000, rate=PACED)
    before = latency(session.load.request("qos1", **params))
    answers, over = [], threading.Event()

    def poll():
        # Poll at the same intervals as src/admin/page/main.js.
        state = ("status", "listeners", "drains", "bans", "pools", "members")
        tier = (
            "history?tier&span=1h&points=120",
            "events?tier&limit=500",
            "clients?sort=connects&tier&limit=100",
            "clients?sort=bytes&tier&limit=8",
        )
        turn = 0
        while not over.wait(2):
            for path in state + (() if turn % 2 else ("problems?tier",)) + (() if turn % 5 else tier):
                began = time.monotonic()
                session.contender.api(path)
                answers.append(time.monotonic() - began)
            turn += 1

    watchers = [threading.Thread(target=poll) for _ in range(10)]
    for watcher in watchers:
        watcher.start()
    try:
        answer = session.load.request("qos1", **params)
    finally:
        over.set()
        for watcher in watchers:
            watcher.join()
    during = latency(answer)
    ratio = during["p99_us"] / before["p99_us"]
    return cpu(answer) | during | {"p99_ratio": ratio, "answer_ms": max(answers) * 1000}


def idle(tls, listener=None):
    def run(session):
        load, contender, count = session.load, session.contender, session.idle_connections
        params = session.params(tls, listener)
        # Warm up, so that one-time allocations are part of the baseline.
        load.request("open", **params, connections=64)
        load.request("burst")
        load.request("close")
        time.sleep(1.5)
        empty = contender.rss()
        load.request("open", **params, connections=count)
        time.sleep(1.5)
        held = contender.rss()
        load.request("burst")
        # Wait for memory that is released with a delay.
        time.sleep(3)
        after = contender.rss()
        load.request("close")
        time.sleep(3)
        closed = contender.rss()
        return {
            "bytes": (held - empty) / count,
            "bytes_after_burst": (after - empty) / count,
            "bytes_after_close": (closed - empty) / count,
            "burst_ratio": (after - empty) / max(1, held - empty),
            "burst_rss_ratio": after / held,
            "rss_mb": held / 1e6,
        }

    return run


# At this rate, each message arrives on its own. Opening the connections adds less than 0.05 system calls per message.
ALONE = {"payload": 64, "connections": 10, "rate": 1000, "seconds": 4}


def syscalls(tls, verb="qos1", load=None):
    """Counts system calls by kind, per message or other unit of the load."""

    def run(session):
        report = pathlib.Path(session.contender.log).with_suffix(".strace")
        # For tidegate, trace only the worker. Its other threads gossip and probe the brokers regardless of the messages.
        tasks = session.contender.workers()
        command = ["strace", "-c", "-o", str(report), *(word for task in tasks for word in ("-p", str(task)))]
        strace = subprocess.Popen(command, stderr=subprocess.DEVNULL)
        wait_for("strace is attached", lambda: all(traced(task) for task in tasks))
        units = session.load.request(verb, **session.params(tls) | {"warmup": 0} | (load or ALONE))["units"]
        strace.send_signal(signal.SIGINT)
        strace.wait(timeout=10)
        counts = {}
        for line in report.read_text().splitlines():
            found = re.match(r"\s*[\d.]+\s+[\d.]+\s+\d+\s+(\d+)\s+(?:\d+\s+)?(\w+)$", line)
            if found and found[2] != "total":
                counts[found[2]] = int(found[1])
        kinds = {
            "recvfrom": "receive",
            "read": "receive",
            "sendto": "send",
            "write": "send",
            "epoll_wait": "wait",
            "epoll_ctl": "epoll_ctl",
        }
        kinds |= {"recvmsg": "receive", "readv": "receive", "sendmsg": "send", "writev": "send", "epoll_pwait": "wait"}
        per = dict.fromkeys(CALLS[1:], 0.0)
        for name, count in counts.items():
            per[kinds.get(name, "other")] += count / units
        return per | {"calls": sum(per.values()), "rest": per["epoll_ctl"] + per["other"]}

    return run


def traced(task):
    return "TracerPid:\t0" not in pathlib.Path(f"/proc/{task}/status").read_text()


# Number of clients that reconnect at once.
STORM = 5000
ALL_IN = ("all_s", "client_p50_ms", "client_p99_ms", "beside_p50_us", "beside_p99_us", "failed", "cpu_share", "load_cpu_share")
STATUS_PAGES = ("p99_ratio", "answer_ms", "p50_us", "p99_us", "cpu_share", "load_cpu_share")
CPU_US = ("cpu_us", "rate", "cpu_share", "load_cpu_share", "p50_us", "p99_us", "p999_us")
PER_GB = ("cpu_s_per_gb", "gb_per_s", "beside_p50_us", "beside_p99_us", "cpu_share", "load_cpu_share")
BESIDE = ("beside_p50_us", "beside_p99_us", "connects", "connect_cpu_us", "cpu_share", "load_cpu_share")
REFUSED = ("cpu_us", "rate", "sent_bytes", "log_lines", "cpu_share", "load_cpu_share")
BYTES = ("bytes", "bytes_after_burst", "bytes_after_close", "burst_ratio", "burst_rss_ratio", "rss_mb")
CALLS = ("calls", "receive", "send", "wait", "epoll_ctl", "other")
PACED = 10_000


def all_rows():
    rows = []
    for tls, word in (("off", "plain"), ("full", "TLS")):
        kind = word.lower()
        for payload in (64, 256, 1024):
            for connections in (200, 1000):
                for rate, pace in ((0, ""), (PACED, "-paced")):
                    # The main variant, which has a target, gets the short name.
                    canonical = payload == 256 and connections == 200
                    name = f"qos1-{kind}{pace}" + ("" if canonical else f"-{payload}-{connections}")
                    title = f"message, {word}, {payload} B, {connections} connections" + (", 10k/s" if rate else "")
                    run = messages(tls, payload, connections, rate)
                    rows.append(Row(name, title, CPU_US, run, direct=tls == "off"))
        rows.append(Row(f"syscalls-{kind}", f"message, {word}, system calls", CALLS, syscalls(tls), direct=False))
        for direction, target in (("up", "brokers"), ("down", "clients")):
            run = bulk(tls, direction)
            rows.append(Row(f"bulk-{kind}-{direction}", f"bulk transfer to {target}, {word}", PER_GB, run, BULK, tls == "off"))
        rows.append(Row(f"idle-{kind}", f"idle connection, {word}", BYTES, idle(tls), IDLE, direct=False))
    rows.append(Row("connect-plain", "new connection, plain", CPU_US, connects("off")))
    run = syscalls("full", "connects", {"connections": 4, "seconds": 2})
    rows.append(Row("syscalls-connect-tls", "new connection, TLS, system calls", CALLS, run, direct=False))
    for name, title, tls, listener in (
        ("p256", "P-256", "full", "p256"),
        ("rsa", "RSA-2048", "full", "rsa"),
        ("resumed", "resumed", "resumed", "p256"),
    ):
        rows.append(Row(f"connect-tls-{name}", f"new connection, TLS, {title}", CPU_US, connects(tls, listener), direct=False))
    title = "new connection, TLS, X25519MLKEM768"
    rows.append(Row("connect-tls-hybrid", title, CPU_US, connects("hybrid"), direct=False, only="tidegate"))
    edge = {"direct": False, "listeners": "edge"}
    for listener, title in (("many", "one of 200 certificates"), ("mutual", "client certificate"), ("sealed", "TLS to brokers")):
        rows.append(Row(f"connect-tls-{listener}", f"new connection, TLS, {title}", CPU_US, connects("full", listener), **edge))
    run = messages("full", 256, 200, PACED // 2, "sealed")
    rows.append(Row("qos1-sealed-paced", "message, TLS, TLS to brokers, 5k/s", CPU_US, run, **edge))
    rows.append(Row("beside-handshakes", "message beside 400 clients with RSA handshakes", BESIDE, beside_handshakes))
    for name, title, run in (
        ("accept", "address, at accept, 5k/s", flood),
        ("hello", "ClientHello of TLS 1.1", refused("mutual", "old-hello", "tls_failed")),
        ("certificate", "no client certificate", refused("mutual", "connect", "tls_failed")),
        ("connect", "client id, at CONNECT", refused("ruled", "connect", "denied")),
        ("connack", "by the broker, code 5", refused("passed", "connect", "connect_refused")),
    ):
        both = {"direct": False, "only": ("haproxy", "tidegate"), "listeners": "refused"}
        rows.append(Row(f"refused-{name}", f"refused client: {title}", REFUSED, run, **both))
    run = messages("off", 256, 200, listener="limited")
    limited = {"direct": False, "only": "tidegate", "listeners": "refused"}
    rows.append(Row("qos1-limited", "message, plain, 256 B, 200 connections, mqtt.limits", CPU_US, run, **limited))
    title = f"{STORM} clients with TLS at once"
    rows.append(Row("storm", title, ALL_IN, storm("p256"), direct=False))
    title += ", admission of 2000 a second"
    rows.append(Row("storm-admitted", title, ALL_IN, storm("admitted"), direct=False, only="tidegate", listeners="storm"))
    title = "message among 9000 clients, with ten open status pages"
    rows.append(Row("looked-at", title, STATUS_PAGES, with_status_pages, direct=False, only="tidegate"))
    for tls, name, word in (("off", "ws", "WebSocket"), ("full", "wss", "WebSocket over TLS")):
        ws = {"direct": tls == "off", "listeners": "websocket"}
        run = messages(tls, 256, 200, listener=name)
        rows.append(Row(f"qos1-{name}", f"message, {word}, 256 B, 200 connections", CPU_US, run, **ws))
        rows.append(Row(f"connect-{name}", f"new connection, {word}", CPU_US, connects(tls, name), **ws))
        rows.append(Row(f"idle-{name}", f"idle connection, {word}", BYTES, idle(tls, name), IDLE, direct=False, listeners="websocket"))
    return rows


TARGETS = (
    Target("QoS 1 message plain", "qos1-plain", "cpu_us", 0.93),
    Target("the same paced at 10k/s", "qos1-plain-paced", "cpu_us", 0.96),
    Target("QoS 1 message TLS", "qos1-tls", "cpu_us", 0.70),
    Target("TLS paced at 10k/s", "qos1-tls-paced", "cpu_us", 0.88),
    Target("QoS 1 message plain, 1000 connections", "qos1-plain-256-1000", "cpu_us", 0.93),
    Target("the same paced at 10k/s", "qos1-plain-paced-256-1000", "cpu_us", 0.96),
    Target("QoS 1 message TLS, 1000 connections", "qos1-tls-256-1000", "cpu_us", 0.70),
    Target("TLS paced at 10k/s, 1000 connections", "qos1-tls-paced-256-1000", "cpu_us", 0.88),
    Target("connect + CONNECT + close plain", "connect-plain", "cpu_us", 1.00, ("nginx",)),
    Target("client refused at accept", "refused-accept", "cpu_us", 0.50, ("haproxy",)),
    Target("TLS full P-256", "connect-tls-p256", "cpu_us", 0.40),
    Target("TLS full RSA", "connect-tls-rsa", "cpu_us", 0.70),
    Target("TLS resumed", "connect-tls-resumed", "cpu_us", 0.46),
    # Both tidegate and HAProxy use splice.
    Target("bulk plain up, CPU per GB", "bulk-plain-up", "cpu_s_per_gb", 0.50),
    Target("bulk plain down, CPU per GB", "bulk-plain-down", "cpu_s_per_gb", 0.50),
    Target("bulk TLS up, CPU per GB", "bulk-tls-up", "cpu_s_per_gb", 0.70),
    Target("bulk TLS down, CPU per GB", "bulk-tls-down", "cpu_s_per_gb", 0.70),
    Target("message beside bulk plain up, p50", "bulk-plain-up", "beside_p50_us", 1.00),
    Target("message beside bulk TLS up, p50", "bulk-tls-up", "beside_p50_us", 1.00),
    # HAProxy runs handshakes in a separate task class, one per iteration of its event loop.
    Target("message beside 400 RSA handshakes, p50", "beside-handshakes", "beside_p50_us", 1.00, ("haproxy",)),
    Target("message beside 400 RSA handshakes, p99", "beside-handshakes", "beside_p99_us", 1.00, ("haproxy",)),
    Target("idle RSS per connection plain", "idle-plain", "bytes", 0.40, ("haproxy",)),
    Target("idle RSS per connection TLS", "idle-tls", "bytes", 0.30, ("haproxy",)),
    Target("after a 4 KiB burst, at rest, plain", "idle-plain", "burst_ratio", 1.02, None),
    Target("after a 4 KiB burst, at rest, TLS", "idle-tls", "burst_ratio", 1.02, None),
    Target("5000 clients with TLS at once, until all are in", "storm", "all_s", 0.50),
    Target("message of others meanwhile, p99", "storm", "beside_p99_us", 1.00, ("haproxy",)),
    Target("QoS 1 message with limits, beside one without", "qos1-limited", "cpu_us", 1.03, other_row="qos1-plain"),
    Target("QoS 1 message WebSocket", "qos1-ws", "cpu_us", 0.60, ("nginx",)),
    Target("QoS 1 message WebSocket over TLS", "qos1-wss", "cpu_us", 0.60, ("nginx",)),
    Target("the same, beside TLS without WebSocket", "qos1-wss", "cpu_us", 1.10, other_row="qos1-tls"),
    Target("idle RSS per connection WebSocket", "idle-ws", "bytes", 1700, None),
    Target("idle RSS per connection WebSocket over TLS", "idle-wss", "bytes", 5600, None),
    Target("p99 latency paced, plain", "qos1-plain-paced", "p99_us", 1.00),
    Target("p99 latency paced, TLS", "qos1-tls-paced", "p99_us", 1.00),
    Target("p99 among clients with ten open status pages, to before", "looked-at", "p99_ratio", 1.05, None),
    Target("the slowest answer to a page, ms", "looked-at", "answer_ms", 200, None),
    Target("recv per message plain", "syscalls-plain", "receive", 2.02, None),
    Target("send per message plain", "syscalls-plain", "send", 2.02, None),
    Target("recv per message TLS", "syscalls-tls", "receive", 2.02, None),
    Target("send per message TLS", "syscalls-tls", "send", 2.02, None),
    # ClientHello; Finished and CONNECT; CONNACK; the client's DISCONNECT; the broker's close.
    Target("recv per TLS connect", "syscalls-connect-tls", "receive", 5.25, None),
    # ServerHello to Finished; CONNECT; ticket and CONNACK; DISCONNECT; and an occasional write that wakes the control thread.
    Target("send per TLS connect", "syscalls-connect-tls", "send", 4.25, None),
    Target("other calls per message plain", "syscalls-plain", "rest", 0.05, None),
    Target("other calls per message TLS", "syscalls-tls", "rest", 0.05, None),
)


def select(patterns, acceptance):
    rows = all_rows()
    if acceptance:
        wanted = {target.row for target in TARGETS}
        rows = [row for row in rows if row.name in wanted]
    if patterns:
        chosen = [row for row in rows if any(fnmatch.fnmatch(row.name, pattern) for pattern in patterns)]
        for pattern in patterns:
            if not any(fnmatch.fnmatch(row.name, pattern) for row in rows):
                raise SystemExit(f"no row is called {pattern}; --list names them")
        rows = chosen
    return rows
