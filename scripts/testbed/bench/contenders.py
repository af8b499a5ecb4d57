"""The programs under test, each on an address of its own."""

import asyncio
import dataclasses
import hashlib
import json
import os
import re
import shutil
import signal
import socket
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from .. import mqtt
from ..instance import GOSSIP_PORT, Instance, Json
from ..machine import packaged
from ..process import SETUP_TIMEOUT_S, Process, SetupError
from .files import TEMPLATES, fill

# Contenders run on the last available core. The load generator and everything else run on the first.
CORES = sorted(os.sched_getaffinity(0))
LOAD_CORE, CONTENDER_CORE = CORES[0], CORES[-1]
# For two workers. On a machine with two cores, they have to share one with the load.
TWO_CORES = tuple(CORES[-2:])
# Listener ports. All but the first four are opened only for the rows that need them (`Row.listeners`).
PORTS = {"plain": 1883, "p256": 8883, "rsa": 8884, "mutual": 8886, "many": 8885, "sealed": 8887, "ws": 8083, "wss": 8084}
PORTS |= {"denied": 1884, "ruled": 1885, "passed": 1886, "limited": 1887, "admitted": 8888}
BROKERS = ("127.0.20.1:1883", "127.0.20.2:1883", "127.0.20.3:1883")
SEALED_BROKERS = tuple(broker.replace(":1883", ":8883") for broker in BROKERS)
OPENSSL_CONF = f"OPENSSL_CONF={TEMPLATES / 'openssl.cnf'}"


@dataclasses.dataclass(frozen=True)
class Setup:
    """What a contender is started with."""

    program: str
    folder: Path
    address: str
    cores: tuple[int, ...] = (CONTENDER_CORE,)
    workers: int = 1
    # The folder in scripts/bench with additional listeners.
    listeners: str = ""
    # The size of the buffers of HAProxy or NGINX.
    buffer: str = ""
    # The addresses of all members of tidegate's tier.
    tier: Sequence[str] = ()
    # The others accept one connection for each wake-up. That costs CPU time, but protects connected clients in a storm.
    accepts_singly: bool = False
    brokers: Sequence[str] = BROKERS

    def fill(self, template: str, **more: object) -> str:
        more |= {"MULTI_ACCEPT": "off", "ACCEPTS": 1} if self.accepts_singly else {"MULTI_ACCEPT": "on", "ACCEPTS": 1024}
        more |= {"HAPROXY_ACCEPTS": 1 if self.accepts_singly else 4}
        return fill(template, FOLDER=self.folder, ADDRESS=self.address, WORKERS=self.workers, BUFFER=self.buffer, **more)

    def write(self, suffix: str, text: str) -> str:
        path = self.folder / f"{self.address}.{suffix}"
        path.write_text(text)
        return str(path)

    @property
    def more_brokers(self) -> Sequence[str]:
        """The brokers of the additional listeners."""
        return SEALED_BROKERS if self.listeners == "edge" else self.brokers


class Contender:
    """A running program."""

    def __init__(self, setup: Setup, *command: str) -> None:
        self.setup, self.address = setup, setup.address
        self.log = setup.folder / f"{setup.address}.log"
        self.log.unlink(missing_ok=True)
        self.process = Process(self.log, "taskset", "-c", ",".join(map(str, setup.cores)), *command)

    def at(self, listener: str) -> str:
        return f"{self.address}:{PORTS[listener]}"

    def pids(self) -> list[int]:
        return [self.process.pid]

    def threads(self) -> list[int]:
        return [int(task.name) for pid in self.pids() for task in Path(f"/proc/{pid}/task").iterdir()]

    def workers(self) -> list[int]:
        """Returns the ids of the threads that forward data."""
        return self.threads()

    def wait(self) -> None:
        wait_for(f"{self.setup.program} lets a client through", self.lets_through)

    def lets_through(self) -> bool:
        if self.process.exit_code is not None:
            raise SetupError(f"{self.setup.program} ended: {self.process.output()[-2000:]}")
        with socket.create_connection((self.address, PORTS["plain"]), timeout=1) as client:
            client.sendall(mqtt.connect(mqtt.Connect("r")))
            return client.recv(4) == mqtt.connack(mqtt.Version.V3_1_1)

    def rss(self) -> int:
        """Returns the resident memory of the serving processes, in bytes."""
        lines = [line for pid in self.pids() for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()]
        return sum(int(line.split()[1]) * 1024 for line in lines if line.startswith("Rss:"))

    def activity(self) -> tuple[float, int]:
        """Returns the CPU seconds of the serving processes so far, and how often their threads have gone to sleep."""
        tasks = [Path(f"/proc/{thread}") for thread in self.threads()]
        nanoseconds = sum(int((task / "schedstat").read_text().split()[0]) for task in tasks)
        lines = [line for task in tasks for line in (task / "status").read_text().splitlines()]
        return nanoseconds / 1e9, sum(int(line.split()[1]) for line in lines if line.startswith("voluntary_ctxt_switches:"))

    def stop(self) -> None:
        self.process.kill()


class Haproxy(Contender):
    def __init__(self, setup: Setup) -> None:
        def lines(brokers: Sequence[str]) -> str:
            return "\n".join(f"    server b{index} {broker}" for index, broker in enumerate(brokers))

        text = setup.fill("haproxy.cfg", SERVERS=lines(setup.brokers))
        if setup.listeners:
            text += setup.fill(f"{setup.listeners}/haproxy.cfg", SERVERS=lines(setup.more_brokers))
        super().__init__(setup, "env", OPENSSL_CONF, setup.program, "-db", "-f", setup.write("cfg", text))


class Nginx(Contender):
    def __init__(self, setup: Setup) -> None:
        def lines(brokers: Sequence[str]) -> str:
            return "\n".join(f"        server {broker};" for broker in brokers)

        edge = setup.fill("edge/nginx.conf", SERVERS=lines(SEALED_BROKERS)) if setup.listeners == "edge" else ""
        module = packaged("/usr/lib/nginx/modules/ngx_stream_module.so")
        text = setup.fill("nginx.conf", MODULE=module, EDGE=edge, SERVERS=lines(setup.brokers))
        if setup.listeners == "websocket":
            text += setup.fill("websocket/nginx.conf", SERVERS=lines(setup.brokers))
        super().__init__(setup, "env", OPENSSL_CONF, setup.program, "-e", "stderr", "-c", setup.write("conf", text))

    def pids(self) -> list[int]:
        """Returns only the worker, because the master is idle."""
        return [int(pid) for pid in Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text().split()]

    def stop(self) -> None:
        # The worker would outlive a master that is killed.
        self.process.send_signal(signal.SIGTERM)
        wait_for("NGINX ends", lambda: self.process.exit_code is not None)


class Envoy(Contender):
    def __init__(self, setup: Setup) -> None:
        sockets = [{"address": host, "port_value": int(port)} for host, port in (broker.split(":") for broker in setup.brokers)]
        endpoints = json.dumps([{"endpoint": {"address": {"socket_address": address}}} for address in sockets])
        more = setup.fill(f"{setup.listeners}/envoy.yaml") if setup.listeners else ""
        config = setup.write("yaml", setup.fill("envoy.yaml", SERVERS=endpoints, MORE=more))
        options = ("--concurrency", str(setup.workers), "--disable-hot-restart", "--log-level", "error")
        super().__init__(setup, setup.program, "--config-path", config, *options)


class Floor(Contender):
    """The load generator's forwarder, which does nothing but TLS."""

    def __init__(self, setup: Setup) -> None:
        listeners = [f"{setup.address}:{PORTS['plain']}"]
        listeners += [f"{setup.address}:{PORTS[key]}={setup.folder}/{key}.crt,{setup.folder}/{key}.key" for key in ("p256", "rsa")]
        super().__init__(
            setup, setup.program, "floor", *(word for listener in listeners for word in ("--listen", listener)), *setup.brokers
        )


class Tidegate(Contender):
    def __init__(self, setup: Setup) -> None:
        def listed(addresses: Sequence[str]) -> str:
            return ", ".join(f'"{address}"' for address in addresses)

        name = "lb-" + setup.address.rpartition(".")[2]
        self.instance = Instance(name, setup.address, setup.folder)
        seeds = [f"{member}:{GOSSIP_PORT}" for member in setup.tier]
        text = setup.fill("tidegate.toml", NAME=name, SERVERS=listed(setup.brokers), SEEDS=listed(seeds))
        if setup.listeners:
            text += setup.fill(f"{setup.listeners}/tidegate.toml", SERVERS=listed(setup.more_brokers))
        super().__init__(setup, setup.program, "run", "-c", str(self.instance.write_config(text)))

    def workers(self) -> list[int]:
        return [thread for thread in self.threads() if re.fullmatch(r"tidegate-\d+\n", Path(f"/proc/{thread}/comm").read_text())]

    def wait(self) -> None:
        super().wait()
        wait_for("tidegate sees all endpoints", lambda: all(one["eligible"] for one in asyncio.run(self.instance.endpoints())))
        wait_for("tidegate sees all members", lambda: self.api("status")["members"] == len(self.setup.tier))

    def stop(self) -> None:
        if "LLVM_PROFILE_FILE" in os.environ:
            end_in_order(self.process)
        else:
            super().stop()

    def api(self, resource: str) -> Json:
        return asyncio.run(self.instance.get(resource))


class SealedBrokers(Contender):
    """Terminates TLS in front of the fake brokers. It runs on the load generator's core, so its cost is not charged to a contender."""

    def __init__(self, folder: Path) -> None:
        setup = Setup("haproxy", folder, BROKERS[0].split(":")[0], (LOAD_CORE,))
        lines = ["global", "nbthread 1", "defaults", "mode tcp", "timeout connect 2s", "timeout client 1h", "timeout server 1h"]
        for index, (sealed, broker) in enumerate(zip(SEALED_BROKERS, BROKERS, strict=True)):
            lines += [f"listen b{index}", f"bind {sealed} ssl crt {folder}/device.pem", f"server b {broker}"]
        super().__init__(setup, setup.program, "-db", "-f", setup.write("cfg", "\n".join(lines) + "\n"))

    def lets_through(self) -> bool:
        host, port = SEALED_BROKERS[-1].split(":")
        socket.create_connection((host, int(port)), timeout=1).close()
        return True


@dataclasses.dataclass(frozen=True)
class Kind:
    """What the name of a contender stands for."""

    start: Callable[[Setup], Contender]
    # A program on the PATH or, in capitals, the environment variable that names it.
    source: str
    workers: int = 1
    cores: tuple[int, ...] = (CONTENDER_CORE,)

    def program(self) -> str | None:
        """Returns None if this machine does not have it."""
        return shutil.which(os.environ.get(self.source, "") if self.source.isupper() else self.source)

    def fingerprint(self) -> str:
        return hashlib.sha256(Path(self.program() or "").read_bytes()).hexdigest()[:12]


KINDS = {
    "tidegate": Kind(Tidegate, "TIDEGATE"),
    # The same binary again. If the method is sound, it equals tidegate.
    "control": Kind(Tidegate, "TIDEGATE"),
    "tidegate-b": Kind(Tidegate, "TIDEGATE_B"),
    # The binary that `cargo install` makes.
    "installed": Kind(Tidegate, "TIDEGATE_INSTALLED"),
    "floor": Kind(Floor, "LOADGEN"),
    "haproxy": Kind(Haproxy, "HAPROXY"),
    # A second HAProxy for the TLS handshakes, whose cost depends mostly on the TLS library.
    "haproxy-b": Kind(Haproxy, "HAPROXY_B"),
    "nginx": Kind(Nginx, "nginx"),
    "envoy": Kind(Envoy, "envoy"),
    # One worker gets the same cores as two, so that only their number differs.
    "tidegate-1": Kind(Tidegate, "TIDEGATE", 1, TWO_CORES),
    "tidegate-2": Kind(Tidegate, "TIDEGATE", 2, TWO_CORES),
    "haproxy-1": Kind(Haproxy, "HAPROXY", 1, TWO_CORES),
    "haproxy-2": Kind(Haproxy, "HAPROXY", 2, TWO_CORES),
}
# A run is complete without these.
OPTIONAL = ("tidegate-b", "haproxy-b", "envoy")


def end_in_order(tidegate: Process) -> None:
    """A binary that counts for a profile-guided build only writes its counts when it exits. The second signal skips the drain."""
    tidegate.send_signal(signal.SIGINT)
    tidegate.send_signal(signal.SIGTERM)
    wait_for("tidegate ends", lambda: tidegate.exit_code is not None)


def wait_for(what: str, condition: Callable[[], bool]) -> None:
    """Polls more often than `until_ready`, because a run waits for a thousand starts."""
    deadline = time.monotonic() + SETUP_TIMEOUT_S
    while time.monotonic() < deadline:
        try:
            if condition():
                return
        except OSError:
            pass
        time.sleep(0.01)
    raise SetupError(f"not within {SETUP_TIMEOUT_S:.0f} s: {what}")
