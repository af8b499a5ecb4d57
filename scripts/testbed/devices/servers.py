"""mosquitto, HAProxy and tidegate. Each starts once, with a port for every kind of listener."""

import asyncio
import contextlib
import enum
import json
import os
from collections.abc import AsyncIterator, Iterable
from dataclasses import replace
from pathlib import Path
from unittest import mock

from ..broker import Broker
from ..instance import ADMIN_PORT, Instance, Json, binary
from ..process import Process, SetupError, call, until, until_ready
from ..stream import Transport
from .combination import Listener
from .pki import Pki, server
from .settings import GROUPS
from .tap import Address

FIRST_PORT = 10_000
# The access log is written in batches.
LOG_PATIENCE_S = 5


class Setup(enum.StrEnum):
    HAPROXY = "HAProxy"
    DEFAULT = "tidegate"
    LEGACY = "tidegate, legacy_pool"
    RELEASED = "RELEASED"
    RELEASED_LEGACY = "RELEASED, legacy_pool"
    # Without a balancer.
    BROKER = "the broker's TLS port"
    # Another HAProxy, which only hands out sessions. So these are as unknown to the reference as to tidegate.
    FORMER = "the former balancer"


HOSTS = {setup: f"127.0.58.{number}" for number, setup in enumerate(Setup, 1)}
PLAIN_POOL = f'[pools.plain]\nendpoints = ["{HOSTS[Setup.BROKER]}:{Transport.TCP.value}"]\n'
# mosquitto has no settings for these.
BROKER_OPENSSL_CONFIG = f"""\
openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = tls
[tls]
Groups = {":".join(GROUPS)}
SignatureAlgorithms = {":".join(f"ECDSA+{name}:RSA-PSS+{name}:RSA+{name}" for name in ("SHA256", "SHA384", "SHA512"))}:\
ed25519:rsa_pss_pss_sha256:ECDSA+SHA1:RSA+SHA1
"""


class Servers:
    def __init__(self, listeners: Iterable[Listener], pki: Pki, folder: Path) -> None:
        self._pki, self._folder = pki, folder
        # For the servers that lack record_size_max.
        self._basic = list(dict.fromkeys(_basic(listener) for listener in listeners))
        self._ports = {listener: port for port, listener in enumerate(dict.fromkeys([*self._basic, *listeners]), FIRST_PORT)}
        self._logs: dict[Setup, AccessLog] = {}

    @property
    def balancers(self) -> list[Setup]:
        return [Setup.HAPROXY, *self._logs]

    def address(self, setup: Setup, listener: Listener) -> Address:
        return HOSTS[setup], self._ports[listener if setup in self._logs else _basic(listener)]

    async def logged(self, setup: Setup, source: str) -> Json:
        """Returns the line of tidegate's access log about the connection from this address. The other servers have none."""
        return await self._logs[setup].line(source) if setup in self._logs else {}

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        with contextlib.ExitStack() as cleanup:
            await self._start_broker(cleanup)
            for setup in (Setup.HAPROXY, Setup.FORMER):
                await self._start_haproxy(setup, cleanup)
            programs = dict.fromkeys([Setup.DEFAULT, Setup.LEGACY], binary())
            if released := os.environ.get("RELEASED"):
                programs |= dict.fromkeys([Setup.RELEASED, Setup.RELEASED_LEGACY], released)
            for setup, program in programs.items():
                await self._start_tidegate(setup, program, cleanup)
            yield

    async def _start_broker(self, cleanup: contextlib.ExitStack) -> None:
        """It accepts all that its OpenSSL can do, like a broker that is meant for old devices."""
        broker = Broker([HOSTS[Setup.BROKER]], self._folder, [line for each in self._basic for line in self._broker_listener(each)])
        cleanup.callback(broker.kill)
        config = self._folder / "broker-openssl.cnf"
        config.write_text(BROKER_OPENSSL_CONFIG)
        with mock.patch.dict(os.environ, OPENSSL_CONF=str(config)):
            await broker.start()

    def _broker_listener(self, listener: Listener) -> list[str]:
        name = server(listener.key, listener.chain)
        lines = [f"listener {self._ports[listener]} {HOSTS[Setup.BROKER]}", f"certfile {self._pki.certificate(name)}"]
        lines += [f"keyfile {self._pki.key(name)}", "tls_version tlsv1.1", "ciphers ALL:@SECLEVEL=0"]
        lines += ["ciphers_tls1.3 TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256:TLS_AES_128_GCM_SHA256:TLS_AES_128_CCM_SHA256"]
        return [*lines, f"cafile {self._pki.client_ca}", "require_certificate true"] if listener.has_client_ca else lines

    async def _start_haproxy(self, setup: Setup, cleanup: contextlib.ExitStack) -> None:
        lines = ["global", "nbthread 1", "maxconn 100", "defaults", "mode tcp", "timeout connect 5s", "timeout client 1m"]
        lines += ["timeout server 1m", "listen mqtt", f"server broker {HOSTS[Setup.BROKER]}:{Transport.TCP.value}"]
        for listener in self._basic:
            name = server(listener.key, listener.chain)
            bundle = self._folder / f"{setup.name.lower()}-{name}.pem"
            bundle.write_text(self._pki.certificate(name).read_text() + self._pki.key(name).read_text())
            verify = f" ca-file {self._pki.client_ca} verify required" if listener.has_client_ca else ""
            lines.append(f"bind {HOSTS[setup]}:{self._ports[listener]} ssl crt {bundle}{verify}")
        config = self._folder / f"{setup.name.lower()}.cfg"
        config.write_text("\n".join([*lines, ""]))
        cleanup.callback(Process(config.with_suffix(".log"), "haproxy", "-db", "-f", str(config)).kill)

        async def listens() -> bool:
            _, writer = await asyncio.open_connection(*self.address(setup, self._basic[-1]))
            writer.close()
            return True

        await until_ready(f"{setup} listens", listens)

    async def _start_tidegate(self, setup: Setup, program: str, cleanup: contextlib.ExitStack) -> None:
        instance = Instance(setup.name.lower(), HOSTS[setup], self._folder)
        check = await call(program, "check", "-c", str(instance.write_config(self._tidegate_config(setup))))
        if check.returncode != 0:
            raise SetupError(f"{setup}: {check.stdout}{check.stderr}")
        cleanup.callback(instance.kill)
        instance.spawn(program)
        await until_ready(f"{setup} is ready", instance.is_ready)
        self._logs[setup] = AccessLog(instance.log)

    def _tidegate_config(self, setup: Setup) -> str:
        has_legacy_pool = setup in (Setup.LEGACY, Setup.RELEASED_LEGACY)
        text = f'[instance]\nworkers = 1\n[admin]\nbind = "{HOSTS[setup]}:{ADMIN_PORT}"\n[log]\nformat = "json"\n{PLAIN_POOL}'
        for listener, port in self._ports.items():
            name = server(listener.key, listener.chain)
            text += f'[[listeners]]\nbind = "{HOSTS[setup]}:{port}"\npool = "plain"\n'
            text += f'[listeners.tls]\ncert = "{self._pki.certificate(name)}"\nkey = "{self._pki.key(name)}"\n'
            if listener.has_client_ca:
                text += f'client_ca = "{self._pki.client_ca}"\n'
            if listener.record_size_max:
                text += f'record_size_max = "{listener.record_size_max}B"\n'
            if has_legacy_pool:
                text += f'legacy_pool = "tls-{self._ports[_basic(listener)]}"\n'
            if has_legacy_pool and listener.has_client_ca:
                text += "legacy_brokers_enforce = true\n"
        if has_legacy_pool:
            ports = [self._ports[listener] for listener in self._basic]
            text += "".join(f'[pools.tls-{port}]\nendpoints = ["{HOSTS[Setup.BROKER]}:{port}"]\n' for port in ports)
        return text


class AccessLog:
    """Follows the log of an instance that writes JSON."""

    def __init__(self, path: Path) -> None:
        self._path, self._offset = path, 0
        self._lines: dict[str, Json] = {}

    async def line(self, source: str) -> Json:
        if not await until(lambda: source in self._lines or source in self._read(), LOG_PATIENCE_S):
            raise SetupError(f"{self._path.name} has no line about the connection from {source}")
        return self._lines[source]

    def _read(self) -> dict[str, Json]:
        with self._path.open("rb") as file:
            file.seek(self._offset)
            complete = file.read().rpartition(b"\n")[0]
        self._offset += len(complete)
        for line in complete.splitlines():
            if b'"connection closed"' in line:
                fields = json.loads(line)
                self._lines[fields["client"].rpartition(":")[0]] = fields
        return self._lines


def _basic(listener: Listener) -> Listener:
    return replace(listener, record_size_max=None)
