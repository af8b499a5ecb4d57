"""Counts the user-space instructions for a message, a connection and the work of a cluster member.

Timings vary by a third on a shared machine. These counts vary much less, because the binary runs under valgrind and clients connect one at
a time. Kernel work is not included: `scripts/testbed.sh bench --only 'syscalls-*'` counts the system calls.

OLD NEW   compares binaries
--check   fails if a figure is above that in instructions.json by more than its tolerance. With a different compiler, C library or
          processor type, it prints the differences and reports a skip, so the release gate passes only in part.
--write   updates instructions.json; commit it together with the change that caused the new figures
The last two take one binary, by default the one that ships, for which the figures hold. --check also takes it from TIDEGATE.
In a build of several units, what is inlined changes with unrelated code.
"""

import argparse
import base64
import concurrent.futures
import contextlib
import dataclasses
import json
import os
import pathlib
import platform
import re
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Iterator

from .. import mqtt
from ..machine import skip
from ..mqtt import DISCONNECT, Connect, Message, PacketType, Version

ROOT = pathlib.Path(__file__).resolve().parents[3]
FIGURES = ROOT / "scripts/bench/instructions.json"
# Counts of one binary differ by up to 1.5 %. Those of a plain connection differ by up to 2 %, with the order of the wake-ups, and those
# of a record by up to 3 %, with the number of heartbeats among the records.
GROWTH_MAX = 0.03
GROWTH_MAX_BY_FIGURE = {"connection": 0.05, "record of a member, 100 brokers": 0.06}

CONNECT = mqtt.connect(Connect("meter", keep_alive_s=60))
PUBLISH = mqtt.publish(Version.V3_1_1, Message("topic", bytes(253), qos=1), packet_id=1)
ANSWERS = {CONNECT: mqtt.connack(Version.V3_1_1), PUBLISH: mqtt.acknowledgement(PacketType.PUBACK, packet_id=1)}
UPGRADE = (
    b"GET /mqtt HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n"
)
# Timeout for clients, in seconds. The program runs fifty times slower under valgrind.
TIMEOUT = 60


@dataclasses.dataclass(frozen=True)
class Load:
    """Clients that connect one at a time and each send a number of messages."""

    listener: str
    clients: int
    messages: int = 0
    resumes: bool = False


@dataclasses.dataclass(frozen=True)
class Difference:
    """The cost of one unit, computed as the difference between a short and a long run."""

    few: Load
    many: Load

    @property
    def units(self) -> int:
        clients = self.many.clients - self.few.clients
        return clients or self.many.clients * (self.many.messages - self.few.messages)


def message(listener: str) -> Difference:
    return Difference(Load(listener, 2, 50), Load(listener, 2, 1050))


def connection(listener: str, clients: int, resumes: bool = False) -> Difference:
    return Difference(Load(listener, 20, resumes=resumes), Load(listener, 20 + clients, resumes=resumes))


DIFFERENCES = {
    "message": message("plain"),
    "message, TLS": message("tls"),
    "message, WebSocket": message("ws"),
    "connection": connection("plain", 400),
    "connection, TLS": connection("tls", 100),
    "connection, TLS, resumed": connection("tls", 100, resumes=True),
}
# Functions that are measured individually, including their callees.
PICK = "Pool::try_pick"
RECORD = ("members::codec::decode", "MemberProtocol::receive_update")
# So many changes that the complete records at the start hardly count.
BROKERS, CHANGES = 100, 600


class Acknowledger:
    """A fake broker that accepts every client and acknowledges every message, on the given number of addresses."""

    def __init__(self, addresses: int = 1) -> None:
        first = socket.create_server(("127.0.0.1", 0))
        self.port = first.getsockname()[1]
        others = [socket.create_server((f"127.0.1.{number}", self.port)) for number in range(1, addresses)]
        self.endpoints = [f"{one.getsockname()[0]}:{self.port}" for one in (first, *others)]
        for listener in (first, *others):
            threading.Thread(target=self.accept, args=(listener,), daemon=True).start()

    def accept(self, listener: socket.socket) -> None:
        while True:
            connection, _ = listener.accept()
            threading.Thread(target=self.serve, args=(connection,), daemon=True).start()

    def serve(self, connection: socket.socket) -> None:
        data = b""
        with connection, contextlib.suppress(OSError):
            while received := connection.recv(65536):
                data += received
                while packet := next((packet for packet in ANSWERS if data.startswith(packet)), None):
                    data = data.removeprefix(packet)
                    connection.sendall(ANSWERS[packet])


class Client:
    """Not a `Stream`: asyncio cannot resume a TLS session, and the counts depend on how the bytes arrive."""

    def __init__(self, address: str, listener: str, tls: ssl.SSLContext, session: ssl.SSLSession | None = None) -> None:
        self.frames = listener == "ws"
        self.socket = connected(address, PORTS[listener])
        if listener == "tls":
            self.socket = tls.wrap_socket(self.socket, server_hostname="localhost", session=session)
        if self.frames:
            self.socket.sendall(UPGRADE)
            answer = b""
            while not answer.endswith(b"\r\n\r\n"):
                answer += self.read(1)

    def read(self, length: int) -> bytes:
        data = b""
        while len(data) < length:
            received = self.socket.recv(length - len(data))
            if not received:
                sys.exit("the connection was closed")
            data += received
        return data

    def send(self, packet: bytes) -> None:
        if self.frames:
            # Masked with zeros.
            length = bytes([0x80 | len(packet)]) if len(packet) < 126 else b"\xfe" + len(packet).to_bytes(2, "big")
            packet = b"\x82" + length + bytes(4) + packet
        self.socket.sendall(packet)

    def exchange(self, packet: bytes) -> None:
        self.send(packet)
        if self.frames:
            self.read(2)
        answer = self.read(len(ANSWERS[packet]))
        if answer != ANSWERS[packet]:
            sys.exit(f"not the answer: {answer!r}")

    def leave(self) -> None:
        """The DISCONNECT and the close arrive together, and the next client comes after the end, so that each run has the same wake-ups."""
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, 1)
        self.send(DISCONNECT)
        self.socket.shutdown(socket.SHUT_WR)
        with self.socket, contextlib.suppress(ConnectionResetError):
            while self.socket.recv(4096):
                pass


def connected(address: str, port: int) -> socket.socket:
    end = time.monotonic() + TIMEOUT
    while True:
        try:
            connection = socket.create_connection((address, port), timeout=TIMEOUT)
        except (ConnectionRefusedError, ConnectionResetError):
            if time.monotonic() > end:
                raise
            time.sleep(0.05)
        else:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return connection


# Each instance gets its own address, so that their ports do not collide.
ADDRESSES = (f"127.{2 + os.getpid() % 250}.0.{last}" for last in range(1, 255))
PORTS = {"plain": 1883, "tls": 8883, "ws": 8083}


class Counted:
    """A tidegate process, optionally under valgrind."""

    def __init__(
        self, folder: pathlib.Path, binary: str, endpoints: list[str], *, seeds: tuple[str, ...] = (), is_counted: bool = True
    ) -> None:
        """`seeds` are the addresses of the cluster members. The first is that of this instance."""
        self.address = seeds[0] if seeds else next(ADDRESSES)
        cluster = ""
        if seeds:
            listed = json.dumps([f"{seed}:7946" for seed in seeds])
            cluster = f'[cluster]\nbind = "{self.address}:7946"\nseeds = {listed}\nkeys_file = "gossip.keys"'
        listeners = ""
        for name, protocol in (("plain", "mqtt"), ("tls", "mqtt"), ("ws", "mqtt-ws")):
            tls = f'tls = {{ cert = "{folder}/server.crt", key = "{folder}/server.key" }}\n' if name == "tls" else ""
            listeners += f'[[listeners]]\nname = "{name}"\nprotocol = "{protocol}"\nbind = "{self.address}:{PORTS[name]}"\n{tls}'
        configuration = folder / f"{self.address}.toml"
        configuration.write_text(f"""
[instance]
name = "{self.address}"
workers = 1
[admin]
bind = "{self.address}:9090"
[log]
access = "off"
{cluster}
{listeners}
[pools.broker]
endpoints = {json.dumps(endpoints)}
join_rate = 0
health = {{ interval = "1h", fast_interval = "1h" }}
""")
        self.profile = folder / f"{self.address}.callgrind"
        valgrind = ["valgrind", "--tool=callgrind", "--separate-threads=yes", f"--callgrind-out-file={self.profile}"]
        command = [*(valgrind if is_counted else []), binary, "run", "-c", str(configuration)]
        self.process = subprocess.Popen(command, stderr=subprocess.DEVNULL, stdout=subprocess.DEVNULL)
        try:
            connected(self.address, PORTS["plain"]).close()
        except OSError:
            self.process.kill()
            raise

    def end(self) -> list[str]:
        """Stops the process and returns the profile of each thread. The second signal makes it exit immediately."""
        self.process.send_signal(signal.SIGTERM)
        time.sleep(0.2)
        self.process.send_signal(signal.SIGTERM)
        try:
            self.process.wait(timeout=TIMEOUT)
        finally:
            self.process.kill()
        return [path.read_text() for path in sorted(self.profile.parent.glob(f"{self.profile.name}-*"))]


def visit(address: str, load: Load, tls: ssl.SSLContext) -> None:
    session = None
    for number in range(load.clients):
        client = Client(address, load.listener, tls, session)
        client.exchange(CONNECT)
        for _ in range(load.messages):
            client.exchange(PUBLISH)
        if load.resumes and isinstance(client.socket, ssl.SSLSocket):
            if number and not client.socket.session_reused:
                sys.exit("the session was not resumed")
            session = client.socket.session
        client.leave()


def profile(folder: pathlib.Path, binary: str, load: Load, tls: ssl.SSLContext, brokers: int = 1) -> list[str]:
    instance = Counted(folder, binary, Acknowledger(brokers).endpoints)
    try:
        visit(instance.address, load, tls)
    finally:
        profiles = instance.end()
    return profiles


def count(folder: pathlib.Path, binary: str, load: Load, tls: ssl.SSLContext) -> list[int]:
    """Returns the instructions of a whole run per thread, in the order in which the threads started."""
    return [int(found[1]) for one in profile(folder, binary, load, tls) if (found := re.search(r"^totals: (\d+)", one, re.MULTILINE))]


def difference(few: list[int], many: list[int]) -> int:
    """Returns the worker's difference. The work of the other threads does not depend on the clients, but varies between runs."""
    return max(after - before for before, after in zip(few, many))


def mean(profiles: list[str], name: str) -> int:
    """Returns the mean number of instructions per call of a function."""
    calls = cost = 0
    for one in profiles:
        # callgrind writes a function's name only at the first use of its number.
        called, names = "", dict[str, str]()
        lines = iter(one.splitlines())
        for line in lines:
            if found := re.match(r"c?fn=(\(\d+\))(?: (.*))?$", line):
                if found[2]:
                    names[found[1]] = found[2].replace("<", "").replace(">", "")
                called = found[1]
            elif line.startswith("calls=") and names[called].endswith(name):
                calls += int(line[6:].split()[0])
                cost += int(next(lines).split()[-1])
    if not calls:
        sys.exit(f"no function is called {name}")
    return cost // calls


def pick(folder: pathlib.Path, binary: str, tls: ssl.SSLContext) -> int:
    return mean(profile(folder, binary, Load("plain", 200), tls, BROKERS), PICK)


def record(folder: pathlib.Path, binary: str, tls: ssl.SSLContext) -> int:
    """Measures the cost of receiving a record. Another member sends one after each change, with its view of 100 brokers."""
    keys = folder / "gossip.keys"
    endpoints = Acknowledger(BROKERS).endpoints

    keys.write_text(base64.b64encode(os.urandom(32)).decode() + "\n")
    keys.chmod(0o600)
    first, second = next(ADDRESSES), next(ADDRESSES)
    receiver = Counted(folder, binary, endpoints, seeds=(first, second))
    sender = Counted(folder, binary, endpoints, seeds=(second, first), is_counted=False)
    try:
        time.sleep(3)
        for _ in range(CHANGES):
            visit(sender.address, Load("plain", 1), tls)
            time.sleep(0.02)
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with without_proxy.open(f"http://{receiver.address}:9090/api/v1/members", timeout=TIMEOUT) as answer:
            if len(json.load(answer)["members"]) != 2:
                sys.exit("the two instances have not formed a tier")
    finally:
        sender.end()
        profiles = receiver.end()
    return sum(mean(profiles, name) for name in RECORD)


@contextlib.contextmanager
def certificate() -> Iterator[tuple[pathlib.Path, ssl.SSLContext]]:
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=localhost -addext subjectAltName=DNS:localhost"
        files = ["-keyout", str(folder / "server.key"), "-out", str(folder / "server.crt")]
        subprocess.run(["openssl", *request.split(), *files], check=True, capture_output=True)
        tls = ssl.create_default_context(cafile=str(folder / "server.crt"))
        # Override the preference of the machine's openssl.cnf. Debian's Python cannot name this group, and prefers it anyway.
        with contextlib.suppress(ssl.SSLError):
            tls.set_ecdh_curve("X25519")
        yield folder, tls


def measure(binary: str) -> dict[str, int]:
    with certificate() as (folder, tls), concurrent.futures.ThreadPoolExecutor(os.cpu_count()) as workers:
        runs = {
            name: [workers.submit(count, folder, binary, load, tls) for load in (one.few, one.many)] for name, one in DIFFERENCES.items()
        }
        others = {
            f"pick among {BROKERS} brokers": workers.submit(pick, folder, binary, tls),
            f"record of a member, {BROKERS} brokers": workers.submit(record, folder, binary, tls),
        }
        figures = {name: difference(few.result(), many.result()) // DIFFERENCES[name].units for name, (few, many) in runs.items()}
        return figures | {name: run.result() for name, run in others.items()}


def circumstances() -> str:
    """Describes the environment, which can change the counts without a change to the code."""
    compiler = subprocess.run(["rustc", "--version"], check=True, capture_output=True, text=True).stdout.strip()
    flags = set(re.findall(r"\b(?:avx2|bmi2|adx)\b", pathlib.Path("/proc/cpuinfo").read_text()))
    return ", ".join([compiler, "".join(platform.libc_ver()), *sorted(flags)])


def build() -> str:
    command = ["bash", "-c", ". scripts/lib/common.sh && build_shipped"]
    return subprocess.run(command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binaries", nargs="*", metavar="BINARY")
    parser.add_argument("--check", action="store_true")
    parser.add_argument("--write", action="store_true")
    args = parser.parse_args()
    if len(args.binaries) > 1 if args.check or args.write else not args.binaries:
        parser.error("either binaries, or --check or --write with one at most")
    known = json.loads(FIGURES.read_text()) if args.check else {"figures": {}}
    given = None if args.write else os.environ.get("TIDEGATE")
    binaries = args.binaries or [given or build()]
    print("counting in", *binaries, flush=True)
    found = [measure(binary) for binary in binaries]
    print("| instructions |" + "".join(f" {binary[-30:]} |" for binary in binaries) + "\n|---" + "|---" * len(found) + "|")
    for name in found[0]:
        print(f"| {name} |" + "".join(f" {figures[name]} |" for figures in found))
    if args.write:
        FIGURES.write_text(json.dumps({"taken with": circumstances(), "figures": found[0]}, indent=4) + "\n")
    grown = 0
    for name, figure in known["figures"].items():
        growth, growth_max = found[0][name] / figure - 1, GROWTH_MAX_BY_FIGURE.get(name, GROWTH_MAX)
        if abs(growth) > growth_max:
            print(f"{name}: {found[0][name]} instructions instead of {figure}, {100 * growth:+.1f} %")
        grown += growth > growth_max
    if grown and known["taken with"] != circumstances():
        reason = f"the figures were taken with {known['taken with']}, and this is {circumstances()}"
        skip("the limit on instructions", f"{reason}; scripts/testbed.sh instructions --write takes new ones")
    elif grown:
        sys.exit("A change made these dearer. If it is worth that, commit the new figures with it: scripts/testbed.sh instructions --write")
