"""Devices whose sessions outlive their connections, and who come back by themselves.

Half of them use MQTT 3.1.1 and half 5.0, half of each have a will, and a third use TLS. The backend sends each a message a second.
"""

import asyncio
import dataclasses
import math
import random
import time
from collections.abc import Coroutine, Sequence

from ..backend import Backend
from ..client import Client
from ..instance import Instance
from ..ledger import Delivery, Ledger
from ..mqtt import Version
from ..script import ClientKind
from ..stream import Transport
from .bed import eventually

MESSAGE_EVERY_S = 1.0
CONNECT_EVERY_S = 0.002


class Fleet:
    """To its clients it is the tier: they try the hosts in turn, as if DNS had given them all."""

    def __init__(self, hosts: Sequence[str], count: int, away_s: tuple[float, float]) -> None:
        self.hosts, self.ledger = hosts, Ledger()
        self._tasks: list[asyncio.Task[None]] = []
        self.backend = Backend(self.ledger, self._spawn)
        self.clients = [Client(f"device{n}", _kind(n, random.uniform(*away_s)), n, self, self.ledger) for n in range(count)]

    def resolve(self, preferred: int) -> int:
        return (preferred + 1) % len(self.hosts)

    def serves(self, transport: Transport) -> Transport:
        return transport

    async def connect(self, *brokers: str) -> None:
        """`brokers` has one host of each cluster."""
        for index, host in enumerate(brokers):
            await self.backend.attach(index, host)
        for index, client in enumerate(self.clients):
            self._spawn(client.run(due=time.monotonic() + index * CONNECT_EVERY_S))
        await self.until_back()
        self._spawn(self._keep_sending())

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    def keep_those_with_wills_away(self) -> None:
        """From their next disconnect on."""
        for client in self.clients:
            if client.kind.has_will:
                client.kind = dataclasses.replace(client.kind, away_s=math.inf)

    @property
    def reconnects(self) -> int:
        return sum(attempt.is_accepted for attempt in self.ledger.attempts) - len(self.clients)

    def closed_with_will(self) -> list[str]:
        """Returns the client id of each connection with a will that was closed so far, sorted."""
        with_will = {client.id for client in self.clients if client.kind.has_will}
        return sorted(attempt.client_id for attempt in self.ledger.attempts if attempt.is_dropped and attempt.client_id in with_will)

    def absent(self) -> list[str]:
        for task in self._tasks:
            if task.done():
                task.result()
        return [client.id for client in self.clients if client.broker is None and not client.has_left]

    async def until_back(self) -> None:
        await eventually(self.absent, lambda ids: not ids, within_s=60)

    async def wills(self, tier: Sequence[Instance] = ()) -> list[str]:
        """Returns the client id of each will so far, once all clients are back and no further will can be under way."""
        await self.until_back()
        # A will that is held by mistake is only published when its hold ends.
        for member in tier:
            await eventually(lambda: member.metric("held_wills"), lambda held: held == 0, within_s=60)
        sent = self._send()
        await eventually(lambda: all(delivery.has_arrived and delivery.is_acknowledged for delivery in sent))
        return [will.attempt.client_id for will in self.ledger.wills]

    async def assert_no_message_is_missing(self) -> None:
        sent = list(self.ledger.deliveries)
        await eventually(lambda: sum(not delivery.has_arrived for delivery in sent), lambda missing: missing == 0)

    def _send(self) -> list[Delivery]:
        first = len(self.ledger.deliveries)
        for client in self.clients:
            if client.attempt and client.attempt.broker is not None and not client.has_left:
                self.backend.send_message(client.attempt)
        return self.ledger.deliveries[first:]

    async def _keep_sending(self) -> None:
        while True:
            self._send()
            await asyncio.sleep(MESSAGE_EVERY_S)

    def _spawn(self, coroutine: Coroutine[None, None, None]) -> None:
        self._tasks.append(asyncio.create_task(coroutine))


def _kind(number: int, away_s: float) -> ClientKind:
    return ClientKind(
        has_will=number % 4 < 2,
        version=Version.V3_1_1 if number % 2 else Version.V5,
        transport=Transport.TCP if number % 3 else Transport.TLS,
        keep_alive_s=20,
        keeps_session=True,
        retains=False,
        talks=True,
        retry_s=0.1,
        away_s=away_s,
    )
