"""Three instances that answer their own name, their brokers, the resolvers, and clients that use one address of a name."""

import asyncio
import contextlib
import itertools
import json
import os
import signal
import time
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path

from ..client import Client
from ..process import Process, SetupError, run, until_ready
from ..runs import has_own_namespace
from ..script import ClientKind, Layout
from ..site import Site
from ..tidegate import Tidegate
from . import dns
from .dns import RESOLVERS, ZONE

CLIENT_SOURCE = "127.53.9.1"
RETRY_S = 1.0

# Takes one of the addresses of an answer.
Choice = Callable[[Sequence[str]], str]


def first(addresses: Sequence[str]) -> str:
    return addresses[0]


class NamedTier(Tidegate):
    # Further lines for [name_server].
    settings = ""
    has_holds = False

    def write_config(self, instance: int) -> str:
        text = Path(super().write_config(instance)).read_text().replace("[instance]\n", '[instance]\nhandover = "handover.sock"\n')
        text += f"""\
[name_server]
zone = "{ZONE}"
addresses = ["{self.hosts[instance]}"]
name_servers = {json.dumps(dns.name_servers(len(self.hosts)))}
records = ["_acme-challenge.eu TXT token", '@ CAA 0 issue "ca.example"']
{self.settings}
"""
        if self.has_holds:
            text += '[goodbye]\nhold = "30s"\n'
        return str(self.instances[instance].write_config(text))


class NamedClient(Client):
    """Keeps one address of a name for as long as its TTL, as lwIP does."""

    def __init__(self, site: Site[NamedTier], name: str, resolver: str, choice: Choice) -> None:
        kind = ClientKind(has_will=True, retry_s=RETRY_S, source=CLIENT_SOURCE)
        super().__init__(f"c{len(site.clients)}", kind, 0, site.tier, site.ledger)
        self.name, self._resolver, self._choice, self._expires_at = name, resolver, choice, 0.0

    async def choose_instance(self) -> int:
        while time.monotonic() >= self._expires_at:
            asked_at, answer = time.monotonic(), await dns.look_up(self._resolver, self.name)
            if answer.addresses:
                self._expires_at = asked_at + answer.ttl_s
                return self._tier.hosts.index(self._choice(answer.addresses))
            await asyncio.sleep(RETRY_S)
        return self.instance


class World:
    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.site = Site(0, NamedTier, Layout(instances=3, weights=(1, 1, 1)), folder)
        self.tier, self.ledger = self.site.tier, self.site.ledger
        self.processes: list[Process] = []

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        if not has_own_namespace():
            raise SetupError("port 53 and a root zone need the right to a network namespace")
        # BIND and dnsmasq only listen on addresses that an interface has.
        for address in RESOLVERS.values():
            await run("ip", "address", "add", f"{address}/32", "dev", "lo")
        root = dns.start_root(self.folder, self.tier.hosts)
        try:
            async with self.site.running():
                await self.until_answer([dns.ROOT], self.tier.hosts, dns.STATIC_NAME)
                await self.until_answer(self.tier.hosts, self.tier.hosts)
                self.processes += dns.start_resolvers(self.folder, self.tier.hosts)
                await self.until_answer(list(RESOLVERS.values()), self.tier.hosts)
                yield
        finally:
            for process in self.processes:
                process.kill()
            # It ends its children.
            root.send_signal(signal.SIGTERM)
            await root.ended()

    async def until_answer(self, servers: Sequence[str], addresses: Sequence[str], name: str = ZONE) -> None:
        for server in servers:

            async def has_them() -> bool:
                return set((await dns.look_up(server, name)).addresses) == set(addresses)

            await until_ready(f"{server} answers with {' '.join(addresses)}", has_them)

    def arrive(self, count: int, name: str = ZONE, choices: Sequence[Choice] = (first, min), over_s: float = 3.0) -> list[NamedClient]:
        """The clients use the resolvers and the choices in turn."""
        kinds = itertools.cycle(itertools.product(RESOLVERS.values(), choices))
        for index in range(count):
            self.site.clients.append(client := NamedClient(self.site, name, *next(kinds)))
            self.site.spawn(client.run(due=time.monotonic() + over_s * index / count))
        return [client for client in self.site.clients[-count:] if isinstance(client, NamedClient)]

    def start_program(self, resolver: str, *command: str) -> None:
        """Starts a real client, whose /etc/resolv.conf has this resolver."""
        config = self.folder / f"resolv-{resolver}.conf"
        config.write_text(f"nameserver {resolver}\n")
        mount = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec "$@"', str(config)]
        self.processes.append(Process(self.folder / "programs.log", *mount, *command))

    async def turn_holds_on(self) -> None:
        """For the clients that connect from now on."""
        self.tier.has_holds = True
        await self.tier.reload()

    def judge_wills(self) -> tuple[str, bool]:
        """Each planned close has to publish its will, and with holds none may. Returns the figures, and whether they are right."""
        closed, wills = self.ledger.dropped(), len(self.ledger.wills)
        is_right = closed > 0 and wills == (0 if self.tier.has_holds else closed) and not self.site.wrong_presence()
        return f"{closed} closed, {wills} wills", is_right

    async def loads(self) -> list[int]:
        return [sum(await instance.connections()) for instance in self.tier.instances]

    def failed_connects(self, clients: Sequence[Client]) -> int:
        ids = {client.id for client in clients}
        return sum(each.client_id in ids and each.has_ended and not each.is_accepted for each in self.ledger.attempts)


def report(text: str, has_passed: bool) -> bool:
    print(f"{text} (load {os.getloadavg()[0]:.1f}): {'ok' if has_passed else 'FAILED'}")
    return has_passed


def shares(counts: Sequence[int]) -> str:
    return "/".join(map(str, counts))
