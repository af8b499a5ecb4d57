"""The programs under test. Each runs with one worker on one core, and is stopped after each measurement."""

import asyncio
import os
import pathlib
import re
import shutil
import signal
import socket
import subprocess
from collections.abc import Callable

from .. import mqtt
from ..instance import Instance
from ..machine import packaged
from ..process import Process, SetupError, until, until_ready
from ..tidegate import GOSSIP_KEY

TEMPLATES = pathlib.Path(__file__).parents[2] / "bench"
# The contender runs on the last available core. The load generator and everything else run on the first.
CORES = sorted(os.sched_getaffinity(0))
LOAD_CORE, CONTENDER_CORE = CORES[0], CORES[-1]
# Listener ports. All but the first three are opened only for the rows that need them (`Row.listeners`).
PORTS = {"plain": 1883, "p256": 8883, "rsa": 8884, "many": 8885, "mutual": 8886, "sealed": 8887, "ws": 8083, "wss": 8084}
PORTS |= {"denied": 1884, "ruled": 1885, "passed": 1886, "limited": 1887, "admitted": 8888}
PLAIN_PORT = PORTS["plain"]
MANY = 200
# Number of denied address ranges, in addition to the clients' own range.
DENIED = 10_000
ADDRESS = "127.0.10.1"
PEERS = 2


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    """`until_ready` for the rows, which are not asynchronous."""
    asyncio.run(until_ready(what, lambda: asyncio.to_thread(condition)))


def endpoints(count):
    """Returns the addresses of the fake brokers."""
    return [f"127.0.20.{1 + index % 200}:{1883 + index // 200}" for index in range(count)]


def make_secrets(folder):
    """Creates a P-256 and an RSA certificate, in the file formats of all contenders, and a gossip key."""
    for name, kind in (("p256", ["ec", "-pkeyopt", "ec_paramgen_curve:P-256"]), ("rsa", ["rsa:2048"])):
        command = ["openssl", "req", "-x509", "-newkey", *kind, "-nodes", "-days", "30", "-subj", "/CN=bench.example"]
        command += ["-keyout", folder / f"{name}.key", "-out", folder / f"{name}.crt"]
        subprocess.run(command, check=True, capture_output=True)
        both = (folder / f"{name}.crt").read_text() + (folder / f"{name}.key").read_text()
        (folder / f"{name}.pem").write_text(both)
    keys = folder / "gossip.keys"
    keys.write_text(GOSSIP_KEY + "\n")
    keys.chmod(0o600)


def make_denied(folder):
    """Writes a deny list of non-adjacent ranges, as long as a typical public block list."""
    ranges = (f"10.{index // 128}.{index % 128 * 2}.0/24" for index in range(DENIED))
    (folder / "denied.cidr").write_text("\n".join(["127.0.0.0/8", *ranges]) + "\n")


def make_edge_secrets(folder):
    """Creates signed certificates: one directory with many names that all contenders can read, and one for devices and brokers."""
    many = folder / "many"
    if many.exists():
        return
    many.mkdir()
    key = folder / "device.key"
    subprocess.run(["openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", key], check=True, capture_output=True)
    sign = ["openssl", "req", "-x509", "-CA", folder / "p256.crt", "-CAkey", folder / "p256.key", "-key", key, "-days", "30"]
    sign += ["-addext", "basicConstraints=CA:FALSE"]
    for name in ["bench.example", *(f"site-{number}.example" for number in range(1, MANY))]:
        names = ["-subj", f"/CN={name}", "-addext", f"subjectAltName=DNS:{name}", "-out", many / f"{name}.pem"]
        subprocess.run([*sign, *names], check=True, capture_output=True)
        with open(many / f"{name}.pem", "a", encoding="utf-8") as file:
            file.write(key.read_text())
    shutil.copy(many / "bench.example.pem", folder / "device.pem")


def fill(template, **values):
    text = (TEMPLATES / template).read_text()
    for name, value in values.items():
        text = text.replace(f"@{name}@", str(value))
    return text


class Contender:
    """A running contender, with its process ids and its address."""

    address = ADDRESS
    # Address of another instance whose session tickets this one accepts. If empty, it accepts its own tickets, which simulates instances
    # with shared keys.
    issuer = ""

    def __init__(self, folder, name, command, core=CONTENDER_CORE, environment=None):
        self.name = name
        self.log = folder / f"{name}.log"
        variables = [f"{key}={value}" for key, value in (environment or {}).items()]
        self.process = Process(self.log, "env", *variables, "taskset", "-c", str(core), *command)

    def pids(self):
        return [self.process.pid]

    def workers(self):
        """Returns the ids of the tasks that forward data."""
        return self.pids()

    def port(self, listener):
        return PORTS[listener]

    def wait(self):
        wait_for(f"{self.name} lets a client through (see {self.log})", self.lets_through)

    def lets_through(self):
        if self.process.exit_code is not None:
            raise SetupError(f"{self.name} ended: {self.log.read_text()[-2000:]}")
        with socket.create_connection((self.address, PLAIN_PORT), timeout=1) as client:
            client.sendall(mqtt.connect(mqtt.Connect("r")))
            return client.recv(4) == mqtt.connack(mqtt.Version.V3_1_1)

    def rss(self):
        """Returns the resident memory of the serving processes, in bytes."""
        total = 0
        for pid in self.pids():
            for line in pathlib.Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
                if line.startswith("Rss:"):
                    total += int(line.split()[1]) * 1024
        return total

    def stop(self):
        self.process.send_signal(signal.SIGTERM)
        asyncio.run(until(lambda: self.process.exit_code is not None, seconds=5))
        self.process.kill()


class Haproxy(Contender):
    def __init__(self, folder, servers, row):
        def lines(servers):
            return "\n".join(f"    server b{index} {server}" for index, server in enumerate(servers))

        config = folder / "haproxy.cfg"
        text = fill("haproxy.cfg", FOLDER=folder, ADDRESS=ADDRESS, SERVERS=lines(servers), BUFFER=row.buffers["haproxy"])
        if row.listeners:
            more = sealed(servers) if row.listeners == "edge" else servers
            text += fill(f"{row.listeners}/haproxy.cfg", FOLDER=folder, ADDRESS=ADDRESS, SERVERS=lines(more))
        config.write_text(text)
        environment = {"OPENSSL_CONF": str(TEMPLATES / "openssl.cnf")}
        super().__init__(folder, "haproxy", ["haproxy", "-db", "-f", str(config)], environment=environment)


class Nginx(Contender):
    def __init__(self, folder, servers, row):
        def lines(servers):
            return "\n".join(f"        server {server};" for server in servers)

        config = folder / "nginx.conf"
        edge = fill("edge/nginx.conf", FOLDER=folder, ADDRESS=ADDRESS, SERVERS=lines(sealed(servers))) if row.listeners == "edge" else ""
        values = {"FOLDER": folder, "ADDRESS": ADDRESS, "SERVERS": lines(servers), "BUFFER": row.buffers["nginx"]}
        text = fill("nginx.conf", MODULE=packaged("/usr/lib/nginx/modules/ngx_stream_module.so"), EDGE=edge, **values)
        if row.listeners == "websocket":
            text += fill("websocket/nginx.conf", **values)
        config.write_text(text)
        environment = {"OPENSSL_CONF": str(TEMPLATES / "openssl.cnf")}
        super().__init__(folder, "nginx", ["nginx", "-e", "stderr", "-c", str(config)], environment=environment)

    def pids(self):
        """Returns only the worker, because the master is idle."""
        children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()
        return [int(pid) for pid in children]


class Tidegate(Contender):
    has_tier = True
    # The first of the idle members.
    issuer = "127.0.10.2"

    def __init__(
        self, folder, servers, name="tidegate", binary=None, index=0, core=CONTENDER_CORE, members=1 + PEERS,
        listeners="",
    ):  # fmt: skip
        def listed(servers):
            return ", ".join(f'"{server}"' for server in servers)

        self.address = f"127.0.10.{1 + index}"
        self.members, self.endpoints = members, len(servers) * (2 if listeners in ("edge", "storm") else 1)
        # An unreachable seed costs nothing. An instance that is its own only seed runs alone.
        seeds = ", ".join(f'"127.0.10.{1 + other}:7946"' for other in range(min(members, 3)))
        self.instance = Instance(name, self.address, folder)
        text = fill("tidegate.toml", FOLDER=folder, ADDRESS=self.address, NAME=f"lb-{1 + index}", SERVERS=listed(servers), SEEDS=seeds)
        if listeners:
            more = sealed(servers) if listeners == "edge" else servers
            text += fill(f"{listeners}/tidegate.toml", FOLDER=folder, ADDRESS=self.address, SERVERS=listed(more))
        if listeners == "refused":
            text = text.replace('access = "off"', 'access = "all"')
        if not self.has_tier:
            text = re.sub(r"\[cluster\]\n(\w.*\n)*", "", text)
        config = self.instance.write_config(text)
        super().__init__(folder, name, [binary or os.environ["TIDEGATE"], "run", "-c", str(config)], core=core)

    def workers(self):
        tasks = pathlib.Path(f"/proc/{self.process.pid}/task").iterdir()
        return [int(task.name) for task in tasks if re.fullmatch(r"tidegate-\d+", (task / "comm").read_text().strip())]

    def control(self):
        """Returns the id of the control thread, which is not on the data path."""
        for task in pathlib.Path(f"/proc/{self.process.pid}/task").iterdir():
            if (task / "comm").read_text().startswith("tidegate-contro"):
                return int(task.name)
        raise SetupError("no control thread")

    def wait(self):
        super().wait()
        wait_for(f"{self.name} sees all endpoints", lambda: self.eligible() == self.endpoints)
        wait_for(f"{self.name} sees all members", lambda: self.api("status")["members"] == self.members)

    def eligible(self):
        return sum(endpoint["eligible"] for pool in self.api("pools")["pools"] for endpoint in pool["endpoints"])

    def api(self, what):
        return asyncio.run(self.instance.get(what))


class Alone(Tidegate):
    """tidegate without a cluster, to show what gossip adds to the cost of a message.

    The other members still run on the load generator's core and gossip with each other.
    """

    has_tier = False
    issuer = ""

    def __init__(self, folder, servers, listeners):
        super().__init__(folder, servers, "tidegate-alone", members=1, listeners=listeners)


class Direct:
    """No proxy: shows what the load generator achieves on its own."""

    name = "direct"

    def __init__(self, servers):
        self.address, self.plain = servers[0].split(":")

    def pids(self):
        return []

    def port(self, listener):
        return int(self.plain)

    def wait(self):
        pass

    def stop(self):
        pass


def sealed(servers):
    """Returns the TLS addresses of the brokers."""
    return [server.replace(":1883", ":8883") for server in servers]


class SealedBrokers(Contender):
    """Terminates TLS in front of the fake brokers. It runs on the load generator's core, so its cost is not charged to a contender."""

    def __init__(self, folder, servers):
        self.address = servers[0].split(":")[0]
        lines = [
            "global",
            "    nbthread 1",
            "defaults",
            "    mode tcp",
            "    timeout connect 2s",
            "    timeout client 1h",
            "    timeout server 1h",
        ]
        for index, server in enumerate(servers):
            lines += [f"listen b{index}", f"    bind {sealed([server])[0]} ssl crt {folder}/device.pem", f"    server b {server}"]
        config = folder / "sealed-brokers.cfg"
        config.write_text("\n".join(lines) + "\n")
        self.last = sealed(servers)[-1].split(":")
        super().__init__(folder, "sealed-brokers", ["haproxy", "-db", "-f", str(config)], core=LOAD_CORE)

    def lets_through(self):
        address, port = self.last
        socket.create_connection((address, int(port)), timeout=1).close()
        return True


def start(name, folder, servers, row):
    """Starts a contender. `row` sets the listeners that it needs, and its buffer size if that is configurable."""
    if name == "direct":
        return Direct(servers)
    if name == "haproxy":
        return Haproxy(folder, servers, row)
    if name == "nginx":
        return Nginx(folder, servers, row)
    if name == "tidegate":
        return Tidegate(folder, servers, listeners=row.listeners)
    if name == "tidegate-alone":
        return Alone(folder, servers, row.listeners)
    if name == "tidegate-b":
        return Tidegate(folder, servers, name, os.environ["TIDEGATE_B"], listeners=row.listeners)
    raise ValueError(f"no such contender: {name}")


def start_peers(folder, servers, count=PEERS):
    """Starts idle members on the load generator's core, so that the measurements include gossip."""
    peers = []
    for index in range(1, count + 1):
        peers.append(Tidegate(folder, servers, f"tidegate-peer-{index}", index=index, core=LOAD_CORE))
    return peers
