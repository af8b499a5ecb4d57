"""A device that connects through a tier, reports its presence, and reconnects until it leaves."""

import asyncio
import time

from .connection import Connection
from .ledger import Attempt, Ledger, presence_payload
from .mqtt import Message
from .script import ClientKind
from .tier import Tier

# Above tidegate's `join_timeout`, as its manual requires.
CONNACK_TIMEOUT_S = 30.0
SLOW_READ_PAUSE_S = 0.5


class Client:
    """Publishes to presence/ID and up/ID, and subscribes to down/ID if it has traffic. Its session is clean."""

    def __init__(self, client_id: str, kind: ClientKind, instance: int, tier: Tier, ledger: Ledger) -> None:
        self.id, self.kind = client_id, kind
        self.is_talking, self.is_reading_slowly = kind.talks, kind.reads_slowly
        self.has_left = False
        # What its presence topic has to say once things have settled.
        self.true_presence = "online"
        self.attempt: Attempt | None = None
        self._connection: Connection | None = None
        self.instance, self._tier, self._ledger = instance, tier, ledger

    @property
    def broker(self) -> int | None:
        """The broker that it is connected to. A connection that was cut does not count, even before the client has noticed."""
        if self.attempt and not self.attempt.has_ended and not self.attempt.is_cut:
            return self.attempt.broker
        return None

    async def run(self, due: float) -> None:
        """Connects at a time of the monotonic clock, and again whenever the connection ends."""
        while True:
            connection, attempt = await self._connect(due)
            try:
                await self._serve(connection, attempt)
            finally:
                attempt.has_ended = True
                connection.close()
            if self.has_left:
                return
            due = time.monotonic() + self.kind.retry_s

    def send_message(self) -> None:
        assert self._connection and self.attempt, "only a connected client can send"
        delivery, payload = self._ledger.begin_delivery(self.attempt)
        self._connection.publish(Message(f"up/{self.id}", payload, qos=1), delivery.acknowledge)

    def leave(self, is_orderly: bool) -> None:
        """Leaves for good: with a last value of its own and a DISCONNECT, or by closing the socket, which publishes the will."""
        assert self._connection and self.attempt, "only a connected client can leave"
        self.has_left = self.attempt.client_has_left = True
        if is_orderly:
            self.true_presence = "left"
            self._connection.publish(self._presence("left", self.attempt))
            self._connection.disconnect()
        else:
            self.true_presence = "offline"
            self._connection.close()

    async def _connect(self, due: float) -> tuple[Connection, Attempt]:
        began = due
        while True:
            await asyncio.sleep(due - time.monotonic())
            self.instance = self._tier.resolve(self.instance)
            attempt = self._ledger.begin_attempt(self.id, self.instance)
            will = self._presence("offline", attempt) if self.kind.has_will else None
            opened = time.monotonic()
            try:
                async with asyncio.timeout(CONNACK_TIMEOUT_S):
                    connection = await Connection.open(self._tier.hosts[self.instance], self.id, self.kind.keep_alive_s, will)
            except OSError:
                attempt.has_ended = True
                due = time.monotonic() + self.kind.retry_s
                # Chance decides whether a kill hits a client just before its CONNACK or just after. Its wait begins anew in both cases.
                if attempt.is_cut:
                    began = due
            else:
                attempt.is_accepted, attempt.wait_s = True, time.monotonic() - opened
                self._ledger.waits_s.append(time.monotonic() - began)
                return connection, attempt

    async def _serve(self, connection: Connection, attempt: Attempt) -> None:
        self._connection, self.attempt = connection, attempt
        # In this order, the birth message proves that the broker has the subscription.
        if self.kind.talks or self.kind.reads_slowly:
            connection.subscribe(f"down/{self.id}", qos=1)
        connection.publish(self._presence("online", attempt))
        async for message in connection.messages():
            self._ledger.record_arrival(message.payload)
            if self.is_reading_slowly:
                await asyncio.sleep(SLOW_READ_PAUSE_S)

    def _presence(self, value: str, attempt: Attempt) -> Message:
        return Message(f"presence/{self.id}", presence_payload(value, attempt), retain=True)
