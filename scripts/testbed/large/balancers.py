"""The instances in the guest: tidegate with the files of `init`, or HAProxy in its place. Each has a cgroup, and none runs as root."""

import abc
import json
import os
import socket
import subprocess
from pathlib import Path

from .kernel import Cgroup, local_ports
from .plan import BROKERS, HOLD_S, INSTANCES, PLAIN_PORT, TLS_PORT, WORKERS, Plan

FOLDER = Path("/tmp/tier")
TOKEN_FILE = FOLDER / "admin.token"
# With its path, because BusyBox's shell prefers its own setpriv, which lacks these options.
AS_NOBODY = ("/bin/setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")
COMMAND_TIMEOUT_S = 1800


class BalancerError(Exception):
    """A balancer has failed so that the scenario cannot go on."""


def write_files() -> None:
    """HAProxy uses the certificate."""
    command = [*AS_NOBODY, "tidegate", "init", str(FOLDER), "--brokers", ",".join(BROKERS), "--tier", ",".join(INSTANCES)]
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


class Balancer(abc.ABC):
    # The latest one.
    process: subprocess.Popen[bytes]

    def __init__(self, index: int, plan: Plan) -> None:
        self.name = f"lb-{index + 1}"
        self.address = INSTANCES[index]
        self.sources = plan.source_addresses(index, local_ports())
        self.cgroup = Cgroup(self.name)
        self.is_stopped = False
        self._log = Path(f"/tmp/{self.name}.log")
        self._judged_bytes = 0
        # Through a pipe, as to journald. The pages of a file would count for the cgroup that writes them.
        with self._log.open("wb") as log:
            self._journal = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=log)

    @abc.abstractmethod
    def start(self) -> None: ...

    @abc.abstractmethod
    def empty(self, broker: int, rate: int) -> None: ...

    @abc.abstractmethod
    def undrain(self, broker: int) -> None: ...

    def stop(self) -> None:
        self.is_stopped = True
        self.process.terminate()

    def check_alive(self) -> None:
        if self.cgroup.oom_kills():
            raise BalancerError(f"the kernel has killed {self.name} for lack of memory")
        if not self.is_stopped and self.process.poll() is not None:
            raise BalancerError(f"{self.name} has ended with {self.process.returncode}: {self.news()[-500:].decode(errors='replace')}")

    def news(self) -> bytes:
        """Returns the whole lines that the log has got since `take_warnings`."""
        with self._log.open("rb") as log:
            log.seek(self._judged_bytes)
            text = log.read()
        return text[: text.rfind(b"\n") + 1]

    def take_warnings(self) -> list[str]:
        news = self.news()
        self._judged_bytes += len(news)
        # Most lines are of the access log. A loop over all of them would take a minute under emulation.
        warnings = []
        for level in (b"WARN", b"ERROR", b"ALERT"):
            warnings += [level + rest.partition(b"\n")[0] for rest in news.split(level)[1:]]
        return [line.decode(errors="replace") for line in warnings]

    def _spawn(self, *command: str) -> None:
        self.process = subprocess.Popen(self.cgroup.wrap(*AS_NOBODY, *command), stdout=self._journal.stdin, stderr=subprocess.STDOUT)


class Tidegate(Balancer):
    def __init__(self, index: int, plan: Plan) -> None:
        super().__init__(index, plan)
        self._file = FOLDER / f"{self.name}.toml"
        self._admin = f"http://{self.address}:9090"
        before, after = self._file.read_text().split("[instance]\n")
        text = f"{before}[instance]\nworkers = {WORKERS}\n{after}"
        if self.sources:
            text += f"source_addresses = {json.dumps(self.sources)}\n"
        if plan.has_holds:
            text += f'[goodbye]\nhold = "{HOLD_S}s"\n'
        if plan.stop_rate:
            text += f'[drain]\nrate = {plan.stop_rate}\ntimeout = "{plan.stop_timeout_s}s"\n'
        self._file.write_text(text)

    def start(self) -> None:
        """Beside a running process, this is an upgrade."""
        self._spawn("tidegate", "run", str(self._file))

    def empty(self, broker: int, rate: int) -> None:
        self.command(f"empty {BROKERS[broker]} --rate {rate}")

    def undrain(self, broker: int) -> None:
        self.command(f"undrain {BROKERS[broker]}")

    def command(self, line: str) -> str:
        return self._run(line, "tidegate", *line.split())

    def scrape(self) -> str:
        header = f"Authorization: Bearer {TOKEN_FILE.read_text().strip()}"
        return self._run("GET /metrics", "wget", "-qO-", "--header", header, f"{self._admin}/metrics")

    def _run(self, what: str, *command: str) -> str:
        environment = os.environ | {"TIDEGATE_ADMIN": self._admin, "TIDEGATE_TOKEN_FILE": str(TOKEN_FILE)}
        try:
            child = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False)
        except subprocess.TimeoutExpired:
            raise BalancerError(f"`{what}` has not ended within {COMMAND_TIMEOUT_S} s") from None
        if child.returncode:
            raise BalancerError(f"`{what}` has ended with {child.returncode}: {(child.stdout + child.stderr)[-500:]}")
        return child.stdout


class HAProxy(Balancer):
    """A server of HAProxy has one source address, so a broker is one server for each of them."""

    def __init__(self, index: int, plan: Plan) -> None:
        super().__init__(index, plan)
        self._file = FOLDER / f"{self.name}.cfg"
        self._socket = FOLDER / f"{self.name}.stats"
        self._source_options = [f"source {source}" for source in self.sources] or [""]
        servers = "".join(
            f"    server broker-{broker}-{number} {address} check {option}\n"
            for broker, address in enumerate(BROKERS)
            for number, option in enumerate(self._source_options)
        )
        (FOLDER / "server.pem").write_text((FOLDER / "server.crt").read_text() + (FOLDER / "server.key").read_text())
        self._file.write_text(f"""\
global
    nbthread {WORKERS}
    maxconn {plan.clients + plan.receivers + 1000}
    stats socket {self._socket} level admin
listen mqtt
    mode tcp
    bind {self.address}:{PLAIN_PORT}
    bind {self.address}:{TLS_PORT} ssl crt {FOLDER}/server.pem
    balance leastconn
    option redispatch
    timeout connect 5s
    timeout client 1d
    timeout server 1d
{servers}""")

    def start(self) -> None:
        self._spawn("haproxy", "-db", "-f", str(self._file))

    def empty(self, broker: int, rate: int) -> None:
        """HAProxy has no rate for this."""
        self._order(broker, "set server {} state drain")
        self._order(broker, "shutdown sessions server {}")

    def undrain(self, broker: int) -> None:
        self._order(broker, "set server {} state ready")

    def _order(self, broker: int, template: str) -> None:
        for number in range(len(self._source_options)):
            with socket.socket(socket.AF_UNIX) as connection:
                connection.connect(str(self._socket))
                connection.sendall(template.format(f"mqtt/broker-{broker}-{number}").encode() + b"\n")
                if error := connection.recv(4096).decode().strip():
                    raise BalancerError(f"HAProxy: {error}")
