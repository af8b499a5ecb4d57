"""Brokers, a tier in front of them, their clients and the backend, on the addresses 127.N.0.0/16."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Coroutine
from pathlib import Path
from typing import Generic, TypeVar

from .backend import Backend
from .broker import Broker
from .client import Client, shared_filter
from .ledger import Attempt, Ledger
from .process import SETUP_TIMEOUT_S, SetupError, until
from .script import Arrive, ClientKind, Layout, Leave
from .tier import SPARE_POOL, Endpoint, Tier

TALK_INTERVAL_S = 0.25
# 3 MB, more than the socket buffers between a balancer and a slow reader hold.
BACKLOG_MESSAGES, BACKLOG_MESSAGE_BYTES = 750, 4000

T_co = TypeVar("T_co", bound=Tier, covariant=True)


class Site(Generic[T_co]):
    def __init__(self, number: int, tier_type: type[T_co], layout: Layout, folder: Path) -> None:
        self.folder = folder = folder / f"site-{number}"
        folder.mkdir()
        self.network = network = f"127.{40 + number}"
        endpoints = [Endpoint(f"{network}.2.{10 + index}", weight) for index, weight in enumerate(layout.weights)]
        if layout.has_spare:
            endpoints.append(Endpoint(f"{network}.2.{10 + len(endpoints)}", 1, SPARE_POOL))
        hosts = [endpoint.host for endpoint in endpoints]
        self.brokers = [Broker(hosts, folder)] if layout.is_cluster else [Broker([host], folder) for host in hosts]
        self.tier = tier_type([f"{network}.1.{10 + index}" for index in range(layout.instances)], endpoints, folder, layout.hold_s)
        self.tier.zones = layout.zones
        self.tier.closes_on_down = layout.closes_on_down
        self.tier.drains_old_process = layout.drains_old_process
        self.ledger = Ledger()
        self.clients: list[Client] = []
        self.running_brokers: set[int] = set()
        self.backend = Backend(self.ledger, self.spawn)
        self._group = asyncio.TaskGroup()
        self._tasks: list[asyncio.Task[None]] = []

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Starts brokers and instances. Ends all processes and clients afterwards."""
        try:
            async with self._group:
                await self._start_brokers()
                if self.tier.hold_s is not None:
                    await self.tier.renew_certificate()
                await asyncio.gather(*map(self.tier.start, range(len(self.tier.hosts))))
                await self.tier.formed()
                self.spawn(self._send_messages())
                yield
                for task in self._tasks:
                    task.cancel()
        finally:
            for instance in range(len(self.tier.hosts)):
                self.tier.kill(instance)
            for broker in self.brokers:
                broker.kill()

    def arrive(self, lot: Arrive) -> None:
        for index in range(lot.count):
            self.add_client(lot.kind, lot.instances[index % len(lot.instances)], after_s=lot.over_s * index / lot.count)

    def add_client(self, kind: ClientKind, instance: int, after_s: float = 0.0) -> Client:
        client = Client(f"c{len(self.clients)}", kind, instance, self.tier, self.ledger)
        self.clients.append(client)
        if kind.will_delay_s:
            self.backend.record_closes()
        if kind.shares:
            self.backend.subscribe(shared_filter(client.id))
        self.spawn(client.run(due=time.monotonic() + after_s))
        return client

    async def all_connected(self) -> None:
        """Waits until no client is absent. Raises SetupError if some stay so."""
        if not await until(lambda: self.absent() == 0, SETUP_TIMEOUT_S):
            raise SetupError(f"{self.absent()} clients have not connected to {self.tier.name}")

    def leave(self, step: Leave) -> None:
        """Takes the same share from the clients of each instance. Slow readers stay: they would take long to reach the end."""
        for broker in step.brokers:
            candidates = [client for client in self.clients if client.broker == broker and not client.kind.reads_slowly]
            candidates.sort(key=lambda client: client.instance)
            for index, client in enumerate(candidates):
                if (index + 1) * step.percent // 100 > index * step.percent // 100:
                    client.leave(step.is_orderly)

    async def start_broker(self, broker: int) -> None:
        await self.brokers[broker].start()
        await self.backend.attach(broker, self.brokers[broker].hosts[0])
        self.running_brokers.add(broker)

    def kill_broker(self, broker: int) -> None:
        self.running_brokers.remove(broker)
        self.ledger.record_broker_killed(broker)
        self.brokers[broker].kill()

    def kill_instance(self, instance: int) -> None:
        self.ledger.record_instance_killed(instance)
        self.tier.kill(instance)

    def counts(self) -> list[int]:
        """Returns the number of clients of each broker."""
        brokers = [client.broker for client in self.clients]
        return [brokers.count(broker) for broker in range(len(self.brokers))]

    def absent(self) -> int:
        """Counts the clients that want to be connected and are not."""
        return sum(client.broker is None and not client.has_left for client in self.clients)

    def wrong_presence(self) -> set[str]:
        """Returns the ids of the clients whose will topic has a false value. The absent ones are counted as such."""
        return {
            client.id
            for client in self.clients
            if client.kind.has_will
            and (client.has_left or client.broker is not None)
            and self.ledger.presence[client.id][0] != client.true_presence
        }

    async def _start_brokers(self) -> None:
        await asyncio.gather(*map(self.start_broker, range(len(self.brokers))))

    async def _send_messages(self) -> None:
        has_backlog: set[Attempt] = set()
        while True:
            await asyncio.sleep(TALK_INTERVAL_S)
            for client in self.clients:
                attempt = client.attempt
                if not attempt or attempt.broker not in self.running_brokers:
                    continue
                # A kept session and a share group receive while the client is away, and the group also when it is gone.
                if client.is_talking and (client.broker is not None or client.kind.keeps_session or client.kind.shares):
                    self.backend.send_message(attempt, qos=max(1, client.kind.qos))
                if client.is_talking and client.broker is not None:
                    client.send_message()
                if client.is_reading_slowly and client.broker is not None and attempt not in has_backlog:
                    has_backlog.add(attempt)
                    for _ in range(BACKLOG_MESSAGES):
                        self.backend.send_message(attempt, BACKLOG_MESSAGE_BYTES)

    def spawn(self, coroutine: Coroutine[None, None, None]) -> None:
        """Runs a task until the site ends."""
        self._tasks.append(self._group.create_task(coroutine))
