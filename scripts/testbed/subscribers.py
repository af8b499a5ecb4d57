"""Clients that subscribe to one topic, have a will and connect again, and the application that publishes to them."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator

from .connection import Connection
from .mqtt import Connect, Message, Version
from .process import SETUP_TIMEOUT_S, SetupError, until
from .stream import Target

NEWS_TOPIC, WILL_TOPIC = "news", "wills"
RECONNECT_AFTER_S = 0.2
# A device gives up a connection on which it gets no CONNACK or SUBACK.
PATIENCE_S = 10.0


class Subscribers:
    """`name` keeps the client ids and topics of several groups at the same brokers apart."""

    def __init__(self, name: str, targets: list[Target]) -> None:
        self.name = name
        self.wills = 0
        self.connects = 0
        self._targets = itertools.cycle(targets)
        # For each client, the numbers of the messages that it has received.
        self._received: list[set[int]] = []
        self._subscribed: set[int] = set()
        # For each message, how many clients existed when it was published.
        self._published: list[int] = []
        self._tasks: list[asyncio.Task[None]] = []

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator["Subscribers"]:
        try:
            yield self
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)

    async def join(self, count: int, must_succeed: bool = True) -> None:
        """Adds clients one after the other. With `must_succeed`, each waits until the one before has subscribed."""
        for _ in range(count):
            number = len(self._received)
            self._received.append(set())
            self._tasks.append(asyncio.create_task(self._run_client(number, next(self._targets))))
            if not must_succeed:
                await asyncio.sleep(0.05)
            elif not await until(lambda: number in self._subscribed, SETUP_TIMEOUT_S, 0.005):
                raise SetupError(f"client {number} of {self.name} has not subscribed")

    def absent(self) -> int:
        return len(self._received) - len(self._subscribed)

    async def attach_application(self, broker: Target) -> None:
        """Connects directly to a broker, to publish and to count the wills."""
        self._application = await Connection.open(await broker.open(), Connect(f"{self.name}-application"))
        is_subscribed = asyncio.Event()
        self._application.subscribe(f"{WILL_TOPIC}/{self.name}/#", 0, is_subscribed.set)

        async def count_wills() -> None:
            with contextlib.closing(self._application):
                async for _ in self._application.messages():
                    self.wills += 1

        self._tasks.append(asyncio.create_task(count_wills()))
        await asyncio.wait_for(is_subscribed.wait(), SETUP_TIMEOUT_S)

    def publish(self) -> int:
        """Publishes one message for all clients, and returns its number."""
        self._application.publish(Message(f"{NEWS_TOPIC}/{self.name}", str(len(self._published)).encode()))
        self._published.append(len(self._received))
        return len(self._published) - 1

    def due(self) -> int:
        return sum(self._published)

    def missed(self, first: int = 0) -> int:
        """Counts the deliveries that are missing, from a message on."""
        messages = list(enumerate(self._published))[first:]
        return sum(message not in received for message, clients in messages for received in self._received[:clients])

    async def _run_client(self, number: int, target: Target) -> None:
        will = Message(f"{WILL_TOPIC}/{self.name}/{number}", b"offline")
        fields = Connect(f"{self.name}-{number}", Version.V3_1_1, keep_alive_s=60, will=will)
        while True:
            with contextlib.suppress(OSError):
                async with asyncio.timeout(PATIENCE_S) as patience:
                    with contextlib.closing(await Connection.open(await target.open(), fields)) as connection:
                        await self._receive(number, connection, patience)
            self._subscribed.discard(number)
            await asyncio.sleep(RECONNECT_AFTER_S)

    async def _receive(self, number: int, connection: Connection, patience: asyncio.Timeout) -> None:
        def subscribed() -> None:
            patience.reschedule(None)
            self._subscribed.add(number)

        self.connects += 1
        connection.subscribe(f"{NEWS_TOPIC}/{self.name}", 0, subscribed)
        async for message in connection.messages():
            self._received[number].add(int(message.payload))
