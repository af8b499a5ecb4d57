"""HAProxy and tidegate in front of one broker. Each has a port for every client_ca, so one process serves many chains."""

import abc
import ctypes
import ctypes.util
import functools
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ..devices.servers import AccessLog
from ..instance import ADMIN_PORT, Instance
from ..process import SETUP_TIMEOUT_S, Process, SetupError, call, until, until_ready
from ..stream import Target, Transport
from .client import Client
from .pki import Trust

BROKER_HOST = "127.0.59.1"
FIRST_PORT = 10_000
# The name of the servers' own certificate and key in the folder.
SERVER = "server"


@dataclass(frozen=True)
class Outcome:
    is_served: bool
    # What the server states, if it has refused the client.
    cause: str = ""

    def __str__(self) -> str:
        return "served" if self.is_served else f"refused: {self.cause}"


class Server(abc.ABC):
    def __init__(self, name: str, host: str, folder: Path) -> None:
        self.name, self._host, self._folder = name, host, folder
        self._ports: dict[Trust, int] = {}
        # The files with which it would not start, and its message.
        self._rejected: dict[Trust, str] = {}
        self._clients = 0

    @abc.abstractmethod
    async def start(self, trusts: Sequence[Trust]) -> None: ...

    @abc.abstractmethod
    def kill(self) -> None: ...

    @abc.abstractmethod
    async def _logged(self, source: str) -> Outcome:
        """Returns what it has logged about the client with this address, which has received no CONNACK."""

    async def visit(self, client: Client) -> Outcome:
        trust = client.files.trust
        if trust in self._rejected:
            return Outcome(False, f"does not start: {self._rejected[trust]}")
        # The address tells the clients apart in the log.
        self._clients += 1
        source = f"127.59.{self._clients // 250}.{self._clients % 250 + 1}"
        if await client.gets_in(self._host, self._ports[trust], source):
            return Outcome(True)
        return await self._logged(source)


class Haproxy(Server):
    _process: Process | None = None

    async def start(self, trusts: Sequence[Trust]) -> None:
        self._ports = {trust: port for port, trust in enumerate(trusts, FIRST_PORT)}
        bundle = self._folder / "haproxy.pem"
        bundle.write_text((self._folder / f"{SERVER}.pem").read_text() + (self._folder / f"{SERVER}.key").read_text())
        lines = ["global", "nbthread 1", "maxconn 100", "defaults", "mode tcp", "timeout connect 30s", "timeout client 1m"]
        lines += ["timeout server 1m", "listen mqtt", f"server broker {BROKER_HOST}:{Transport.TCP.value}", "log stdout format raw daemon"]
        lines += ['error-log-format "refused %ci|%[ssl_c_err]|%[ssl_c_ca_err]|%[ssl_c_ca_err_depth]|%[ssl_fc_err_str]"']
        for trust, port in self._ports.items():
            crl = f" crl-file {trust.crl}" if trust.crl else ""
            lines.append(f"bind {self._host}:{port} ssl crt {bundle} verify required ca-file {trust.client_ca}{crl}")
        config = self._folder / "haproxy.cfg"
        config.write_text("\n".join([*lines, ""]))
        self._process = Process(config.with_suffix(".log"), "haproxy", "-db", "-f", str(config))

        async def listens() -> bool:
            if self._process.exit_code is not None:
                raise SetupError(f"HAProxy has ended: {self._process.output()}")
            (await Target(self._host, max(self._ports.values())).open()).close()
            return True

        await until_ready("HAProxy listens", listens)

    def kill(self) -> None:
        if self._process:
            self._process.kill()

    async def _logged(self, source: str) -> Outcome:
        line = re.compile(rf"^(?:refused {re.escape(source)}\|(.*)|Connect from {re.escape(source)}:.*)\n", re.MULTILINE)
        if not await until(lambda: bool(line.search(self._process.output())), SETUP_TIMEOUT_S, interval_s=0.005):
            raise SetupError(f"HAProxy has logged nothing about {source}")
        errors = line.findall(self._process.output())[0]
        if not errors:
            # It has accepted the chain. If a needless certificate in that is malformed, it may still close the connection by chance.
            return Outcome(True)
        of_device, of_ca, depth, of_handshake = errors.split("|")
        if of_ca.isdigit() and int(of_ca):
            return Outcome(False, f"{_verify_error(int(of_ca))} (depth {depth})")
        return Outcome(False, _verify_error(int(of_device)) if of_device.isdigit() and int(of_device) else of_handshake)


class Tidegate(Server):
    def __init__(self, name: str, host: str, folder: Path, program: str) -> None:
        super().__init__(name, host, folder)
        self._program, self._instance = program, Instance(name, host, folder)

    async def start(self, trusts: Sequence[Trust]) -> None:
        self._ports = {trust: port for port, trust in enumerate(trusts, FIRST_PORT)}
        await self._leave_out_rejected()
        self._instance.log.unlink(missing_ok=True)
        self._instance.spawn(self._program)
        self._log = AccessLog(self._instance.log)
        await until_ready(f"{self.name} is ready", self._instance.is_ready)

    def kill(self) -> None:
        self._instance.kill()

    async def _leave_out_rejected(self) -> None:
        while True:
            check = await call(self._program, "check", "-c", str(self._instance.write_config(self._config())))
            if check.returncode == 0:
                return
            mistakes = re.findall(r"^\S+ listeners\[(\d+)\]\S* (.*)", check.stdout + check.stderr, re.MULTILINE)
            if not mistakes:
                raise SetupError(f"{self.name}: {check.stdout}{check.stderr}")
            trusts = list(self._ports)
            self._rejected |= {trusts[int(index)]: message.replace(f"{self._folder}/", "") for index, message in mistakes}
            self._ports = {trust: port for trust, port in self._ports.items() if trust not in self._rejected}

    def _config(self) -> str:
        text = f'[instance]\nworkers = 1\n[admin]\nbind = "{self._host}:{ADMIN_PORT}"\n[log]\nformat = "json"\n'
        text += f'[pools.broker]\nendpoints = ["{BROKER_HOST}:{Transport.TCP.value}"]\n'
        for trust, port in self._ports.items():
            text += f'[[listeners]]\nbind = "{self._host}:{port}"\n[listeners.tls]\ncert = "{SERVER}.pem"\nkey = "{SERVER}.key"\n'
            text += f'client_ca = "{trust.client_ca}"\n' + (f'crl = "{trust.crl}"\n' if trust.crl else "")
        return text

    async def _logged(self, source: str) -> Outcome:
        line = await self._log.line(source)
        # Any other refusal says nothing about the chain.
        if not line["reason"].startswith("tls"):
            raise SetupError(f"{self.name} has closed a client after its handshake: {line}")
        return Outcome(False, line.get("error", line["reason"]))


@functools.cache
def _verify_error(code: int) -> str:
    """HAProxy logs only the number."""
    describe = ctypes.CDLL(ctypes.util.find_library("crypto")).X509_verify_cert_error_string
    describe.argtypes, describe.restype = [ctypes.c_long], ctypes.c_char_p
    return describe(code).decode()
