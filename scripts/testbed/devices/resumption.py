"""Common clients resume their sessions, with TLS 1.3 also on other instances and on RELEASED, and their handshakes take one round trip."""

import contextlib
import json
import os
import secrets
from base64 import b64encode
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from ..broker import Broker
from ..instance import ADMIN_PORT, GOSSIP_PORT, Instance
from ..machine import skip
from ..process import until_ready
from ..stream import Transport
from . import chromium
from .libraries import GO, JAVA, OPENSSL, available
from .pki import SERVER_NAME, Chain, Key, Pki, server
from .program import Program, Visit
from .servers import HOSTS, PLAIN_POOL, Setup
from .settings import GROUPS, Resume, Settings, Version

ONE, OTHER, RELEASED, STRANGER = (f"127.0.58.{number}" for number in range(11, 15))
# Headless Chromium has no option for the version. So a listener has only a suite of TLS 1.2.
WSS_PORTS = {Version.TLS_1_2: 8085, Version.TLS_1_3: Transport.WSS.value}


@dataclass(frozen=True)
class Move:
    name: str
    hosts: tuple[str, str]
    resumes_with: tuple[Version, ...] = (Version.TLS_1_3,)


MOVES = (
    Move("to the same instance", (ONE, ONE), resumes_with=(Version.TLS_1_2, Version.TLS_1_3)),
    Move("to another instance", (ONE, OTHER)),
    Move("to RELEASED", (ONE, RELEASED)),
    Move("from RELEASED", (RELEASED, ONE)),
    # It shows that the check can tell a full handshake from a resumed one.
    Move("to an instance with other keys", (STRANGER, ONE), resumes_with=()),
)

# Connects to each of the hosts in turn, with this version.
Client = Callable[[Version, Sequence[str]], Awaitable[Visit]]


async def check(folder: Path) -> bool:
    released = os.environ.get("RELEASED")
    if not released:
        skip("resumption on the last release", "RELEASED is not set", is_avoidable=False)
    moves = [move for move in MOVES if released or RELEASED not in move.hosts]
    pki = Pki(folder)
    await pki.create_servers(Key.P256)
    verdicts: list[bool] = []
    async with contextlib.AsyncExitStack() as cleanup:
        broker = Broker([HOSTS[Setup.BROKER]], folder)
        cleanup.callback(broker.kill)
        await broker.start()
        await _start_tier({ONE: None, OTHER: None} | ({RELEASED: released} if released else {}), pki, folder, cleanup)
        await _start_tier({STRANGER: None}, pki, folder, cleanup)
        for library in available((OPENSSL, GO, JAVA)):
            program = await cleanup.enter_async_context(Program(library, pki, folder))
            visit = await program.visit(Settings(), Key.P256, [(ONE, Transport.TLS.value)])
            verdicts.append(_takes_one_round_trip(library.name, visit))
            verdicts += await _moves(library.name, partial(_visit, program), moves)
        if chromium.is_available():
            verdicts += await _moves("Chromium", partial(_browse, folder), moves)
        else:
            skip("resumption with Chromium", "it or Playwright is not installed, and could not be unpacked")
    print(f"{verdicts.count(False)} of {len(verdicts)} checks failed")
    return all(verdicts)


async def _visit(program: Program, version: Version, hosts: Sequence[str]) -> Visit:
    route = [(host, Transport.TLS.value) for host in hosts]
    versions = None if version == Version.TLS_1_3 else (version, version)
    return await program.visit(Settings(versions=versions, sni=SERVER_NAME, resume=Resume.TICKET), Key.P256, route)


async def _browse(folder: Path, version: Version, hosts: Sequence[str]) -> Visit:
    return await chromium.visit(folder, [(host, WSS_PORTS[version]) for host in hosts])


def _takes_one_round_trip(client: str, visit: Visit) -> bool:
    if visit.error:
        return _report(False, f"{client} with its defaults: {visit.error}")
    offer, choice = visit.recordings[0].offer, visit.recordings[0].choice
    assert offer and choice
    group = next((name for name, code in GROUPS.items() if code == choice.group), choice.group)
    is_own = offer.key_shares[:1] == (choice.group,)
    text = f"{'a' if choice.is_retried else 'no'} HelloRetryRequest; {group} is {'' if is_own else 'not '}its first key share"
    return _report(is_own and not choice.is_retried, f"{client} with its defaults: {text}")


async def _moves(name: str, client: Client, moves: Sequence[Move]) -> list[bool]:
    verdicts = []
    for version in (Version.TLS_1_2, Version.TLS_1_3):
        for move in moves:
            visit = await client(version, move.hosts)
            choice = None if visit.error else visit.recordings[-1].choice
            if choice is None or choice.version != version:
                verdicts.append(_report(False, f"{name}, TLS {version}, {move.name}: {visit.error or 'another version'}"))
                continue
            text = f"{name}, TLS {version}, {move.name}: {'resumed' if choice.is_resumed else 'full handshake'}"
            verdicts.append(_report(choice.is_resumed == (version in move.resumes_with), text))
    return verdicts


def _report(is_right: bool, text: str) -> bool:
    print(f"{'ok' if is_right else 'FAILED':<7}{text}")
    return is_right


async def _start_tier(programs: dict[str, str | None], pki: Pki, folder: Path, cleanup: contextlib.AsyncExitStack) -> None:
    """Starts an instance on each host, all with the same new keys. None stands for the binary under test."""
    keys = folder / f"{min(programs)}.keys"
    keys.touch(mode=0o600)
    keys.write_bytes(b64encode(secrets.token_bytes(32)) + b"\n")
    name = server(Key.P256, Chain.SHORT)
    files = f'cert = "{pki.certificate(name)}", key = "{pki.key(name)}"'
    instances = [Instance(f"lb-{host}", host, folder) for host in programs]
    for instance in instances:
        instance.write_config(f"""\
[instance]
name = "{instance.name}"
workers = 1
[admin]
bind = "{instance.host}:{ADMIN_PORT}"
[cluster]
bind = "{instance.host}:{GOSSIP_PORT}"
seeds = {json.dumps([f"{host}:{GOSSIP_PORT}" for host in programs])}
keys_file = "{keys}"
[[listeners]]
name = "mqtts"
bind = "{instance.host}:{Transport.TLS.value}"
tls = {{ {files} }}
[[listeners]]
name = "wss"
bind = "{instance.host}:{WSS_PORTS[Version.TLS_1_3]}"
protocol = "mqtt-ws"
tls = {{ {files} }}
[[listeners]]
name = "old-wss"
bind = "{instance.host}:{WSS_PORTS[Version.TLS_1_2]}"
protocol = "mqtt-ws"
tls = {{ {files}, ciphers = ["ECDHE-ECDSA-AES128-GCM-SHA256"] }}
{PLAIN_POOL}""")
        cleanup.callback(instance.kill)
        instance.spawn(programs[instance.host])
    for instance in instances:
        await until_ready(f"{instance.name} is ready", instance.is_ready)
