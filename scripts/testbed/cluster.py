"""A site whose brokers are the nodes of one cluster: a second CONNECT with a client id is a takeover, at whichever node."""

import contextlib
import dataclasses
from collections.abc import AsyncIterator
from pathlib import Path

from .broker import Broker
from .client import Client
from .ledger import Answer, Attempt
from .node import Node
from .process import Process
from .script import ClientKind, Layout, SetLogins
from .site import Site
from .tier import Tier


class ClusterSite(Site[Tier]):
    """Brokers are numbered like `nodes`. `brokers` only has the mosquitto behind them, which neither stalls nor dies."""

    def __init__(self, number: int, tier_type: type[Tier], layout: Layout, folder: Path) -> None:
        super().__init__(number, tier_type, layout, folder)
        self._mosquitto_host = f"{self.network}.3.10"
        self.brokers = [Broker([self._mosquitto_host], self.folder)]
        self.nodes = [Node(index, endpoint.host, self._mosquitto_host, self) for index, endpoint in enumerate(self.tier.endpoints)]
        self.logins = SetLogins()
        self._kinds: dict[str, ClientKind] = {}
        self._queue_ends_at = 0.0

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        try:
            async with super().running():
                yield
        finally:
            for node in self.nodes:
                node.kill()

    def add_client(self, kind: ClientKind, instance: int, after_s: float = 0.0) -> Client:
        # A password that changes has the number of its attempt.
        client = super().add_client(dataclasses.replace(kind, changes_password=True), instance, after_s)
        self._kinds[client.id] = kind
        return client

    async def start_broker(self, broker: int) -> None:
        self.nodes[broker].start()
        self.running_brokers.add(broker)

    def kill_broker(self, broker: int) -> None:
        self.running_brokers.remove(broker)
        self.ledger.record_broker_killed(broker)
        self.nodes[broker].kill()

    def counts(self) -> list[int]:
        brokers = [client.broker for client in self.clients]
        return [brokers.count(node.number) for node in self.nodes]

    def processes(self) -> list[Process]:
        """Returns the other processes that a client's packets pass through."""
        return [*self.brokers[0].processes, *(process for processes in self.tier.processes.values() for process in processes)]

    def attempt_of(self, connect: bytes) -> Attempt:
        """The password is the last field of a CONNECT."""
        return self.ledger.attempts[int(connect.rpartition(b"token-")[2])]

    def begin_login(self, attempt: Attempt, now: float) -> tuple[float, Answer]:
        kind, logins = self._kinds[attempt.client_id], self.logins
        if kind.has_wrong_password:
            return now, Answer.CLOSED if logins.closes_at_wrong_password else Answer.REFUSED
        if not (logins.is_for_all or kind.is_slow_user):
            return now, Answer.ACCEPTED
        if logins.is_queue:
            self._queue_ends_at = max(self._queue_ends_at, now) + logins.seconds
            return self._queue_ends_at, Answer.ACCEPTED
        return now + logins.seconds, Answer.ACCEPTED

    async def _start_brokers(self) -> None:
        await self.brokers[0].start()
        await self.backend.attach(0, self._mosquitto_host)
        self.backend.serve_nodes(0, range(len(self.nodes)))
        for node in self.nodes:
            await self.start_broker(node.number)
