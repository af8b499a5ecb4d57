"""The application behind the brokers. It is connected to each of them directly, so no balancer affects what it receives."""

import asyncio
from collections.abc import Callable, Coroutine

from .connection import Connection
from .ledger import Attempt, Ledger
from .mqtt import Message


class Backend:
    def __init__(self, ledger: Ledger, spawn: Callable[[Coroutine[None, None, None]], None]) -> None:
        self._ledger, self._spawn = ledger, spawn
        self._connections: dict[int, Connection] = {}

    async def attach(self, broker: int, host: str) -> None:
        """Connects to a broker that has just started. Returns when it has the subscriptions."""
        connection = self._connections[broker] = await Connection.open(host, "backend")
        subscribed = asyncio.Event()
        connection.subscribe("up/#", qos=0)
        connection.subscribe("presence/#", qos=0, on_ack=subscribed.set)
        self._spawn(self._receive(broker, connection))
        await subscribed.wait()

    def send_message(self, attempt: Attempt, size: int = 0) -> None:
        """Publishes to the client of a connection, on the broker of that connection."""
        assert attempt.broker is not None, "only a connected client can receive"
        delivery, payload = self._ledger.begin_delivery(attempt, size)
        self._connections[attempt.broker].publish(Message(f"down/{attempt.client_id}", payload, qos=1), delivery.acknowledge)

    async def _receive(self, broker: int, connection: Connection) -> None:
        try:
            async for message in connection.messages():
                if message.topic.startswith("presence/"):
                    self._ledger.record_presence(broker, message.payload)
                else:
                    self._ledger.record_arrival(message.payload)
        finally:
            connection.close()
