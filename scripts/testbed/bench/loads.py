"""The loads. Each measures one running contender once, and returns its figures by name. Raises SetupError if it has none."""

import asyncio
import collections
import contextlib
import dataclasses
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

from .. import mqtt
from ..distance.link import Link
from ..instance import Json
from ..loadgen import Load
from ..process import SETUP_TIMEOUT_S, Process, SetupError
from ..stream import TLS_CONTEXT
from .contenders import CONTENDER_CORE, PORTS, Contender, Tidegate, wait_for
from .lineup import Lineup

Figures = dict[str, float]

# Long enough for each connection to finish several handshakes or messages, and for the contender before to close its connections.
WARMUP_S = 0.08
PACED = 10_000
IDLE_CLIENTS = 3000
STORM_CLIENTS = 1000
SENDERS = 200
# A client with OpenSSL reads one TLS record at a time.
RECORD_BYTES = 16 * 1024
SLOW_RECEIVERS = 50
SLOW_BYTES_PER_S = 2_000_000
# Linux's largest send buffer limits the rate on this link, and not its bandwidth. Slow start takes about half of the time.
DISTANT_ROUND_TRIP_S = 0.2
DISTANT_BYTES_PER_S = 25e6
DISTANT_BYTES = 20_000_000
RESTING_CLIENTS = 100


@dataclasses.dataclass(frozen=True)
class Slice:
    """One contender's turn in a row."""

    lineup: Lineup
    contender: Contender
    seconds: float

    @property
    def load(self) -> Load:
        return self.lineup.loads[self.contender]

    def request(self, verb: str, listener: str, tls: str = "", **more: object) -> Json:
        """`tls` is the kind of handshake. By default it is a full one, if the listener has TLS."""
        parameters = {
            "target": self.contender.at(listener),
            "transport": "ws" if listener in ("ws", "wss") else "tcp",
            "tls": tls or ("off" if listener in ("plain", "ws", "denied", "ruled", "passed", "limited") else "full"),
            "pids": ",".join(map(str, self.contender.pids())),
            "seconds": self.seconds,
            "warmup": WARMUP_S,
        }
        return self.load.request(verb, **parameters | more)

    @contextlib.contextmanager
    def crowd(self, listener: str, count: int) -> Iterator[None]:
        """Holds idle connections."""
        self.request("open", listener, connections=count)
        try:
            yield
        finally:
            self.load.request("close")


def messages(turn: Slice, listener: str, payload: int = 256, connections: int = SENDERS, rate: int = 0) -> Figures:
    with _awake(turn) if rate else contextlib.nullcontext():
        answer = turn.request("qos1", listener, payload=payload, connections=connections, rate=rate)
    return _cpu(answer) | _latency(answer["latency_us"])


def bulk(turn: Slice, listener: str, direction: str, connections: int = 4, **more: int) -> Figures:
    answer = turn.request("bulk", listener, direction=direction, connections=connections, **more)
    # The latency is that of a small message on another connection.
    return _per_gb(answer) | _latency(answer["latency_us"])


def downloads(turn: Slice) -> Figures:
    """Measures a bulk transfer to slow receivers. The warm-up lets the kernel's buffers fill, which hold megabytes behind other proxies."""
    answer = turn.request("downloads", "p256", connections=SLOW_RECEIVERS, rate=SLOW_BYTES_PER_S, read=RECORD_BYTES, warmup=2)
    if answer["rate"] < 0.9 * SLOW_RECEIVERS * SLOW_BYTES_PER_S:
        raise SetupError(f"the clients got only {answer['rate'] / 1e6:.0f} MB a second")
    return _per_gb(answer)


def distant_download(turn: Slice) -> Figures:
    """Measures the time from a client's first packet to the end of its download, over a link with a long round trip."""
    link = Link(0, DISTANT_ROUND_TRIP_S, DISTANT_BYTES_PER_S, turn.contender.setup.folder)
    try:
        asyncio.run(link.ready())
        asyncio.run(link.route_to_loopback(turn.contender.address))
        with TLS_CONTEXT.wrap_socket(link.far_socket()) as client:
            client.settimeout(SETUP_TIMEOUT_S)
            began = time.monotonic()
            client.connect((turn.contender.address, PORTS["p256"]))
            client.sendall(mqtt.connect(mqtt.Connect("firmware-distant")))
            left = DISTANT_BYTES
            while left > 0:
                if not (received := client.recv(RECORD_BYTES)):
                    raise SetupError(f"closed with {left} bytes left")
                left -= len(received)
            return {"seconds": time.monotonic() - began}
    finally:
        link.process.kill()


def at_rest(turn: Slice) -> Figures:
    """Measures a second of a contender whose clients send nothing. It probes its brokers, and tidegate gossips with two other members."""
    with turn.crowd("p256", RESTING_CLIENTS):
        # What follows a start and a connect is over by then.
        time.sleep(2)
        cpu_before_s, sleeps_before = turn.contender.activity()
        time.sleep(turn.seconds)
        cpu_s, sleeps = turn.contender.activity()
    return {"cpu_us": 1e6 * (cpu_s - cpu_before_s) / turn.seconds, "wakeups": (sleeps - sleeps_before) / turn.seconds}


def connects(turn: Slice, listener: str, tls: str = "", at_once: int = 16, **more: str) -> Figures:
    """Handshakes that are under way at either end of the slice blur the count, so `at_once` has to be small beside it."""
    identity = {"identity": turn.contender.setup.folder / "device.pem"} if listener == "mutual" else {}
    answer = turn.request("connects", listener, tls, connections=at_once, **identity, **more)
    expected = answer["units"] if tls == "resumed" else 0
    if abs(answer["resumed"] - expected) > answer["units"] * 0.01:
        raise SetupError(f"{answer['resumed']} of {answer['units']} handshakes were resumed")
    return _cpu(answer) | _latency(answer["latency_us"])


def paced_connects(turn: Slice, rate: int) -> Figures:
    # Members send more datagrams at the beginning of a burst.
    return _cpu(turn.request("connects", "plain", rate=rate, warmup=0.5))


def refused(turn: Slice, listener: str, says: str, reason: str) -> Figures:
    """Measures refused clients. `reason` is the close reason that tidegate has to report."""
    answer = turn.request("refused", listener, "off" if says == "old-hello" else "", says=says, connections=32)
    count = answer["refused"]
    lines = _log_lines(turn.contender)
    if isinstance(turn.contender, Tidegate):
        called = sum(one["closed"].get(reason, 0) for one in turn.contender.api("listeners")["listeners"])
        if called < 0.99 * count:
            raise SetupError(f"{called} of {count} were refused by {reason}")
    return _cpu(answer) | {"sent_bytes": answer["received"] / count, "log_lines": lines / count}


def flood(turn: Slice) -> Figures:
    """Opens 5000 connections a second from a denied address, whether or not the clients see the refusal."""
    answer = turn.request("flood", "denied", rate=5000)
    return _cpu(answer) | {"log_lines": _log_lines(turn.contender) / answer["refused"]}


def beside_handshakes(turn: Slice) -> Figures:
    """Measures message latency on an established plain connection while other clients connect with full RSA handshakes and leave."""
    answer = turn.request("connects", "rsa", connections=400, beside=turn.contender.at("plain"), warmup=1)
    return _cpu(answer) | _latency(answer["beside_us"])


def storm(turn: Slice, listener: str) -> Figures:
    """Measures how long clients wait when all reconnect at once, and the latency of clients that are already connected."""
    contender = turn.contender
    # The other proxies resume their own sessions, as instances with shared keys would. Idle members have no listener with admission.
    issuer = turn.lineup.members[contender][0] if isinstance(contender, Tidegate) and listener == "p256" else contender
    answer = turn.request(
        "storm", listener, "resumed", connections=STORM_CLIENTS, beside=contender.at("plain"), tickets=issuer.at(listener)
    )
    if answer["resumed"] < 0.49 * STORM_CLIENTS:
        raise SetupError(f"{answer['resumed']} handshakes were resumed, {answer['failed']} failed: {answer['first_error']}")
    return _cpu(answer) | _latency(answer["beside_us"]) | {"all_s": answer["all_s"], "failed": answer["failed"]}


def idle(turn: Slice, listener: str, has_burst: bool = False) -> Figures:
    """Measures the memory of a connection; with `has_burst`, after 4 KiB in each direction."""
    # Warm up, so that one-time allocations are part of the baseline.
    with turn.crowd(listener, 64):
        turn.load.request("burst")
    time.sleep(turn.seconds)
    own, kernel = turn.contender.rss(), _kernel_bytes()
    with turn.crowd(listener, IDLE_CLIENTS):
        if has_burst:
            turn.load.request("burst")
        # Memory is released with a delay.
        time.sleep(turn.seconds)
        own = (turn.contender.rss() - own) / IDLE_CLIENTS
        kernel_after = _kernel_bytes()
    if kernel is None or kernel_after is None:
        return {"bytes": own}
    # Two of a connection's four sockets are the contender's. The others are the client's and the broker's.
    return {"bytes": own, "bytes_with_kernel": own + (kernel_after - kernel) / IDLE_CLIENTS / 2}


CALLS = {
    "receive": ("recvfrom", "recvmsg", "read", "readv"),
    "send": ("sendto", "sendmsg", "write", "writev"),
    "wait": ("epoll_wait", "epoll_pwait"),
}


def syscalls(turn: Slice, verb: str, listener: str, **load: int) -> Figures:
    """Counts system calls by kind, per message or other unit of the load."""
    report = turn.contender.log.with_suffix(".strace")
    # For tidegate, trace only the worker. Its other threads gossip and probe the brokers regardless of the messages.
    threads = turn.contender.workers()
    command = ["strace", "-c", "-o", str(report), *(word for thread in threads for word in ("-p", str(thread)))]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as strace:
        try:
            wait_for("strace is attached", lambda: all("TracerPid:\t0" not in Path(f"/proc/{one}/status").read_text() for one in threads))
            units = turn.request(verb, listener, warmup=0, **load)["units"]
        finally:
            strace.send_signal(signal.SIGINT)
    counts = collections.Counter[str]()
    for count, name in re.findall(r"(?m)^ *[\d.]+ +[\d.]+ +\d+ +(\d+) +(?:\d+ +)?(\w+)$", report.read_text()):
        counts[name] += int(count)
    total = counts.pop("total", 0)
    if not total:
        raise SetupError("strace has counted nothing")
    # tidegate sends to sockets only with sendto. Its writes wake the control thread, at a rate that follows time and not the load.
    to_sockets = {"sendto": counts["sendto"] / units}
    kinds = {kind: sum(counts.pop(name, 0) for name in names) / units for kind, names in CALLS.items()}
    if verb == "qos1" and min(kinds["receive"], kinds["send"]) < 2:
        raise SetupError(f"messages have shared system calls, so a limit on those proves nothing: {kinds}")
    return {"calls": total / units} | kinds | to_sockets | {"rest": counts.total() / units}


def _cpu(answer: Json) -> Figures:
    if not answer["units"]:
        raise SetupError("nothing came through")
    return {"cpu_us": answer["cpu_us_per_unit"]} | {name: answer[name] for name in ("rate", "cpu_share", "load_cpu_share")}


def _per_gb(answer: Json) -> Figures:
    """The unit of the answer is a byte."""
    return _cpu(answer) | {"cpu_s_per_gb": 1000 * answer["cpu_us_per_unit"]}


def _latency(percentiles: Json) -> Figures:
    return {f"{name}_us": percentiles[name] for name in ("p50", "p99", "max")}


def _log_lines(contender: Contender) -> int:
    # Wait until the queued lines are written.
    time.sleep(0.5)
    return contender.log.read_bytes().count(b"\n")


@contextlib.contextmanager
def _awake(turn: Slice) -> Iterator[None]:
    """Fills the idle time of the contender's core. A virtual core that has halted can take milliseconds to wake, which hides the proxy."""
    spinner = Process(turn.contender.log.with_suffix(".spinner"), "sh", "-c", "while :; do :; done")
    try:
        os.sched_setaffinity(spinner.pid, {CONTENDER_CORE})
        os.sched_setscheduler(spinner.pid, os.SCHED_IDLE, os.sched_param(0))
        yield
    finally:
        spinner.kill()


def _kernel_bytes() -> int | None:
    """Returns the size of the kernel's objects on the whole machine: sockets, files, dentries and epoll items. Only root may read it.

    "Slab" in /proc/meminfo would not do: it keeps the pages of closed connections, and the next ones then seem to cost nothing.
    """
    try:
        caches = [line.split() for line in Path("/proc/slabinfo").read_text().splitlines()[2:]]
    except (PermissionError, FileNotFoundError):
        return None
    return sum(int(in_use) * int(size) for _, in_use, _, size, *_ in caches)
