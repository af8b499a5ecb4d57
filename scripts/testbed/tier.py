"""What every tier of balancers can do, and what its operator has ordered so far."""

import abc
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from .process import Process


@dataclass
class Endpoint:
    """A broker as the operator wants it."""

    address: str
    weight: int
    is_drained: bool = False


class Tier(abc.ABC):
    """Instances and endpoints are numbered from 0. Each action returns when it is in force on all running instances."""

    name: str

    def __init__(self, hosts: Sequence[str], endpoints: Sequence[Endpoint], folder: Path) -> None:
        self.hosts, self.endpoints = hosts, endpoints
        # The instances that are ready for clients.
        self.running: set[int] = set()
        self._folder = folder
        self._processes: dict[int, list[Process]] = {instance: [] for instance in range(len(hosts))}
        self._turn = 0

    def resolve(self, preferred: int) -> int:
        """Returns the instance that a client connects to: the one that it knows or, if that is down, the others in turn."""
        if preferred in self.running or not self.running:
            return preferred
        self._turn += 1
        return sorted(self.running)[self._turn % len(self.running)]

    def kill(self, instance: int) -> None:
        self.running.discard(instance)
        while self._processes[instance]:
            self._processes[instance].pop().kill()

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
    async def reload(self) -> None:
        """Writes the present weights into the configuration files, and reloads one instance after the other."""

    def _file(self, instance: int, name: str) -> Path:
        folder = self._folder / f"{self.name}-{instance}"
        folder.mkdir(exist_ok=True)
        return folder / name

    def _spawn(self, instance: int, *command: str) -> Process:
        process = Process(self._file(instance, "log"), *command)
        self._processes[instance].append(process)
        return process
