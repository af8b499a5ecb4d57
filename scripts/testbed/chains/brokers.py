"""Brokers that send their chains as they are, with HAProxy or tidegate in front. Each chain has the same port at all of them."""

import asyncio
import contextlib
import re
import ssl
from collections.abc import AsyncIterator, Mapping
from pathlib import Path

from .. import mqtt
from ..connection import Connection
from ..instance import ADMIN_PORT, Instance
from ..mqtt import Connect, Version
from ..process import SETUP_TIMEOUT_S, Process, SetupError, call, until, until_ready
from ..stream import Target
from .client import CIPHERS
from .pki import Files
from .servers import BROKER_HOST, Outcome


def context_of(files: Files, version: ssl.TLSVersion) -> ssl.SSLContext | None:
    """None: OpenSSL does not load the chain, so no broker that uses it can send that."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = context.maximum_version = version
    context.set_ciphers(CIPHERS)
    try:
        context.load_cert_chain(files.certificates, files.key)
    except ssl.SSLError:
        return None
    return context


async def _accept_login(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        if await reader.read(1024):
            writer.write(mqtt.connack(Version.V3_1_1))
            await reader.read()


@contextlib.asynccontextmanager
async def running(contexts: Mapping[int, ssl.SSLContext]) -> AsyncIterator[None]:
    with contextlib.ExitStack() as cleanup:
        for port, context in contexts.items():
            cleanup.callback((await asyncio.start_server(_accept_login, BROKER_HOST, port, ssl=context)).close)
        yield


async def _gets_in(host: str, port: int) -> bool:
    try:
        connection = await Connection.open(await Target(host, port).open(), Connect("device"))
    except OSError:
        return False
    connection.close()
    return True


async def behind_haproxy(host: str, folder: Path, cas: Mapping[int, Path]) -> dict[int, Outcome]:
    lines = ["global", "nbthread 1", "maxconn 100", "defaults", "mode tcp", "retries 0", "timeout connect 30s", "timeout client 1m"]
    lines += ["timeout server 1m", "log stdout format raw daemon", 'log-format "%fp|%[bc_err_str]|%[ssl_bc_err_str]"']
    for port, ca in cas.items():
        lines += [f"listen {port}", f"bind {host}:{port}", f"server broker {BROKER_HOST}:{port} ssl verify required ca-file {ca}"]
    lines += ["frontend last", f"bind {host}:{ADMIN_PORT}"]
    config = folder / "haproxy-brokers.cfg"
    config.write_text("\n".join([*lines, ""]))
    config.with_suffix(".log").unlink(missing_ok=True)
    process = Process(config.with_suffix(".log"), "haproxy", "-db", "-f", str(config))

    async def listens() -> bool:
        if process.exit_code is not None:
            raise SetupError(f"HAProxy has ended: {process.output()}")
        (await Target(host, ADMIN_PORT).open()).close()
        return True

    async def outcome(port: int) -> Outcome:
        if await _gets_in(host, port):
            return Outcome(True)
        line = re.compile(rf"^{port}\|(.*)\n", re.MULTILINE)
        await until(lambda: bool(line.search(process.output())), SETUP_TIMEOUT_S, interval_s=0.005)
        causes = line.findall(process.output())
        if not causes or "SSL" not in causes[0]:
            raise SetupError(f"HAProxy has not failed at the handshake with port {port}: {causes}")
        return Outcome(False, causes[0])

    try:
        await until_ready("HAProxy listens", listens)
        return {port: await outcome(port) for port in cas}
    finally:
        process.kill()


async def behind_tidegate(instance: Instance, program: str, cas: Mapping[int, Path]) -> dict[int, Outcome]:
    """A client would wait for a broker that is down, so the first health check tells of a refusal. It uses the same TLS."""
    outcomes = await _rejected(instance, program, cas)
    ports = [port for port in cas if port not in outcomes]
    if not ports:
        return outcomes
    instance.log.unlink(missing_ok=True)
    instance.spawn(program)
    brokers = []

    async def has_checked_all() -> bool:
        brokers[:] = await instance.endpoints()
        return len(brokers) == len(ports) and all(broker["state"] in ("up", "down") for broker in brokers)

    try:
        await until_ready("tidegate has checked all brokers", has_checked_all)
        for broker in brokers:
            port = int(broker["address"].rpartition(":")[2])
            if broker["state"] == "down" and "TLS" in broker["why"]:
                outcomes[port] = Outcome(False, broker["why"])
            elif broker["state"] == "up" and await _gets_in(instance.host, port):
                outcomes[port] = Outcome(True)
            else:
                raise SetupError(f"neither served nor refused for its chain: {broker}")
    finally:
        instance.kill()
    return outcomes


async def _rejected(instance: Instance, program: str, cas: Mapping[int, Path]) -> dict[int, Outcome]:
    """Writes the configuration without the pools that `check` refuses, and returns those."""
    rejected: dict[int, Outcome] = {}
    while len(rejected) < len(cas):
        text = f'[instance]\nworkers = 1\n[admin]\nbind = "{instance.host}:{ADMIN_PORT}"\n'
        for port in cas.keys() - rejected.keys():
            text += f'[pools.p{port}]\nendpoints = ["{BROKER_HOST}:{port}"]\ntls.ca = "{cas[port]}"\n'
            text += 'health = { fall = 1, interval = "1h", timeout = "1m" }\n'
            text += f'[[listeners]]\nbind = "{instance.host}:{port}"\npool = "p{port}"\n'
        check = await call(program, "check", "-c", str(instance.write_config(text)))
        if check.returncode == 0:
            break
        mistakes = re.findall(r"^\S+ pools\.p(\d+)\S* (.*)", check.stdout + check.stderr, re.MULTILINE)
        if not mistakes:
            raise SetupError(f"{instance.name}: {check.stdout}{check.stderr}")
        rejected |= {int(port): Outcome(False, f"does not start: {message}") for port, message in mistakes}
    return rejected
