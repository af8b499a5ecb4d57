"""The application behind the brokers. It is connected to each of them directly, so no balancer affects what it receives."""

import asyncio
import re
from collections.abc import Callable, Coroutine

from .connection import Connection
from .ledger import Attempt, Ledger
from .mqtt import Connect, Message
from .stream import open_stream

# Differs from the address of the balancers, so that a firewall can tell them apart.
SOURCE = "127.0.0.2"
LOG_TOPIC = "$SYS/broker/log/N"
# A line of mosquitto about the end of a connection.
CLOSE_LINE = re.compile(rb"[Cc]lient ([\w-]+)(?: closed| disconnected| has exceeded|, disconnecting)")


class Backend:
    def __init__(self, ledger: Ledger, spawn: Callable[[Coroutine[None, None, None]], None], source: str | None = SOURCE) -> None:
        self._ledger, self._spawn, self._source = ledger, spawn, source
        self._connections: dict[int, Connection] = {}
        self._filters = ["up/#", "presence/#"]

    async def attach(self, broker: int, host: str) -> None:
        """Connects to a broker that has just started. Returns when it has the subscriptions."""
        stream = await open_stream(host, source=self._source)
        connection = self._connections[broker] = await Connection.open(stream, Connect("backend"))
        subscribed = asyncio.Semaphore(0)
        filters = list(self._filters)
        for topic_filter in filters:
            connection.subscribe(topic_filter, qos=0, on_ack=subscribed.release)
        self._spawn(self._receive(broker, connection))
        for _ in filters:
            await subscribed.acquire()

    def serve_nodes(self, broker: int, nodes: range) -> None:
        """Sends the messages for the clients of a cluster's nodes through the one broker behind them."""
        self._connections |= dict.fromkeys(nodes, self._connections[broker])

    def record_closes(self) -> None:
        """Has the ledger record when the brokers see the end of connections."""
        if LOG_TOPIC not in self._filters:
            self.subscribe(LOG_TOPIC)

    def subscribe(self, topic_filter: str) -> None:
        """Subscribes on all brokers, also on those that start later."""
        self._filters.append(topic_filter)
        for connection in set(self._connections.values()):
            connection.subscribe(topic_filter, qos=0)

    def send_message(self, attempt: Attempt, size: int = 0, qos: int = 1) -> None:
        """Publishes to the client of a connection, on the broker of that connection."""
        assert attempt.broker is not None, "only a client that has connected can receive"
        delivery, payload = self._ledger.begin_delivery(attempt, size)
        self._connections[attempt.broker].publish(Message(f"down/{attempt.client_id}", payload, qos), delivery.acknowledge)

    async def _receive(self, broker: int, connection: Connection) -> None:
        try:
            async for message in connection.messages():
                if message.topic.startswith("presence/"):
                    self._ledger.record_presence(broker, message.payload)
                elif message.topic == LOG_TOPIC:
                    if line := CLOSE_LINE.search(message.payload):
                        self._ledger.record_close(broker, line[1].decode())
                else:
                    self._ledger.record_arrival(message.payload)
        finally:
            connection.close()
