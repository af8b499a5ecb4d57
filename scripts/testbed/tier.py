"""What every tier of balancers can do, and what its operator has ordered so far."""

import abc
import asyncio
import signal
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from .process import Process, run
from .script import Zones
from .stream import Transport

MAIN_POOL, SPARE_POOL = "brokers", "spare"


@dataclass
class Endpoint:
    """A broker as the operator wants it."""

    host: str
    weight: int
    pool: str = MAIN_POOL
    is_drained: bool = False

    @property
    def address(self) -> str:
        return f"{self.host}:{Transport.TCP.value}"


class Tier(abc.ABC):
    """Instances and endpoints are numbered from 0. Each action returns when it is in force on all running instances."""

    name: str

    def __init__(self, hosts: Sequence[str], endpoints: Sequence[Endpoint], folder: Path, hold_s: int | None) -> None:
        self.hosts, self.endpoints = hosts, list(endpoints)
        # `Layout` explains these three.
        self.hold_s = hold_s
        self.closes_on_down = False
        self.drains_old_process = False
        # The instances that are ready for clients.
        self.running: set[int] = set()
        # Of each instance, the latest one last.
        self.processes: dict[int, list[Process]] = {instance: [] for instance in range(len(hosts))}
        # The range of addresses that a rule sends to the spare pool. Like the endpoints, it takes effect at a reload.
        self.range_on_spare: str | None = None
        # Takes effect at a start or a reload, in a tier that knows zones.
        self.zones: Zones | None = None
        self._folder = folder
        self.certificate = folder / "listener.pem"
        self._reloading: set[int] = set()
        self._turn = 0

    @property
    def pools(self) -> list[str]:
        """The first one serves the listeners. The second one, if any, is its fallback."""
        return list(dict.fromkeys(endpoint.pool for endpoint in self.endpoints))

    def rename_main_pool(self, name: str) -> None:
        former = self.pools[0]
        for endpoint in self.endpoints:
            if endpoint.pool == former:
                endpoint.pool = name

    def resolve(self, preferred: int) -> int:
        """Returns the instance that a client connects to: the one that it knows or, if that is down, the others in turn."""
        # An instance with the former pools would close the client again. How often that happens is chance.
        usable = self.running - self._reloading or self.running
        if preferred in usable or not usable:
            return preferred
        self._turn += 1
        return sorted(usable)[self._turn % len(usable)]

    def serves(self, transport: Transport) -> Transport:
        """Returns the transport that a client uses here in place of its own."""
        return transport

    def kill(self, instance: int) -> None:
        self.running.discard(instance)
        while self.processes[instance]:
            self.processes[instance].pop().kill()

    async def stop(self, instance: int) -> None:
        """Sends SIGTERM, and waits until the instance has ended."""
        self.running.discard(instance)
        for process in self.processes[instance]:
            process.send_signal(signal.SIGTERM)
        await asyncio.gather(*(process.ended() for process in self.processes[instance]))
        self.processes[instance].clear()

    async def reload(self) -> None:
        """Writes the present pools, weights and rule into the configuration files, and reloads all instances."""

        async def reload_one(instance: int) -> None:
            await self._reload(instance)
            self._reloading.remove(instance)

        self._reloading = set(self.running)
        await asyncio.gather(*map(reload_one, sorted(self.running)))

    async def renew_certificate(self) -> None:
        """Writes the certificate and the key of the TLS listeners."""
        new = str(self.certificate.with_suffix(".new"))
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", new]
        names = ["-subj", "/CN=testbed", "-addext", "subjectAltName=" + ",".join(f"IP:{host}" for host in self.hosts)]
        await run("openssl", "req", "-x509", *key, *names, "-addext", "basicConstraints=CA:FALSE", "-days", "30", "-out", new)
        Path(new).rename(self.certificate)

    @abc.abstractmethod
    async def start(self, instance: int) -> None: ...

    @abc.abstractmethod
    async def formed(self) -> None:
        """Waits until the running instances know each other, if they ever do."""

    @abc.abstractmethod
    async def set_drained(self, endpoint: int, is_drained: bool) -> None: ...

    @abc.abstractmethod
    async def set_weight(self, endpoint: int, weight: int) -> None: ...

    @abc.abstractmethod
    async def _reload(self, instance: int) -> None: ...

    # Planned closes. Ranges of addresses are in CIDR notation.

    @abc.abstractmethod
    async def upgrade(self, instance: int) -> None:
        """Starts a process that takes over. The old one may still have connections when this returns."""

    @abc.abstractmethod
    async def empty(self, endpoint: int) -> None: ...

    @abc.abstractmethod
    async def kick(self, addresses: str) -> None: ...

    @abc.abstractmethod
    async def set_banned(self, addresses: str, is_banned: bool) -> None: ...

    @abc.abstractmethod
    async def level(self) -> None:
        """Closes connections of the fullest broker."""

    @abc.abstractmethod
    async def apply_rules(self) -> None:
        """Reloads, and closes the connections that belong to another pool by now."""

    @abc.abstractmethod
    async def return_from_fallback(self) -> None:
        """Waits until the main pool is up, and then closes the connections of the spare pool, unless the tier does so by itself."""

    def log(self, instance: int) -> Path:
        return self._file(instance, "log")

    def _file(self, instance: int, name: str) -> Path:
        folder = self._folder / f"{self.name}-{instance}"
        folder.mkdir(exist_ok=True)
        return folder / name

    def _spawn(self, instance: int, *command: str) -> Process:
        process = Process(self.log(instance), *command)
        self.processes[instance].append(process)
        return process
