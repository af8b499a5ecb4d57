"""A device that connects through a tier, reports its presence, and reconnects until it leaves."""

import asyncio
import math
import time
from collections.abc import Sequence
from typing import Protocol

from .connection import Connection
from .ledger import BIRTH, WILL, Attempt, Ledger, presence_payload
from .mqtt import Connect, Message
from .script import USUAL_PATIENCE_S, ClientKind
from .stream import Transport, open_stream

SLOW_READ_PAUSE_S = 0.5


class Balancers(Protocol):
    """What a client knows of a `Tier`."""

    hosts: Sequence[str]

    def resolve(self, preferred: int) -> int: ...

    def serves(self, transport: Transport) -> Transport: ...


class Client:
    """Publishes to presence/ID and up/ID, and subscribes to down/ID if it has traffic. If its client id changes, its topics stay."""

    def __init__(self, client_id: str, kind: ClientKind, instance: int, tier: Balancers, ledger: Ledger) -> None:
        self.id, self.kind = client_id, kind
        self.is_talking, self.is_reading_slowly = kind.talks, kind.reads_slowly
        self.has_left = False
        # What its presence topic has to say once things have settled.
        self.true_presence = BIRTH
        # The latest one that was accepted.
        self.attempt: Attempt | None = None
        self._connection: Connection | None = None
        self.attempts: list[Attempt] = []
        self.instance, self._tier, self._ledger = instance, tier, ledger

    @property
    def broker(self) -> int | None:
        """The broker that it is connected to. A connection that was cut does not count, even before the client has noticed."""
        if self.attempt and not self.attempt.has_ended and not self.attempt.is_cut:
            return self.attempt.broker
        return None

    async def run(self, due: float) -> None:
        """Connects at a time of the monotonic clock, and again whenever the connection ends."""
        while accepted := await self._connect(due):
            connection, attempt = accepted
            try:
                await self._serve(connection, attempt)
            finally:
                attempt.ended_at, attempt.has_received_disconnect = time.monotonic(), connection.has_received_disconnect
                if self.kind.lingers_s:
                    asyncio.get_running_loop().call_later(self.kind.lingers_s, connection.close)
                else:
                    connection.close()
            away_s = self.kind.retry_s if self.kind.away_s is None or attempt.client_has_left else self.kind.away_s
            if away_s == math.inf and not self.has_left:
                self.has_left, self.true_presence = True, WILL
            if self.has_left:
                return
            due = time.monotonic() + away_s

    async def choose_instance(self) -> int:
        """Returns the instance for its next attempt."""
        return self._tier.resolve(self.instance)

    def send_message(self) -> None:
        assert self._connection and self.attempt, "only a connected client can send"
        delivery, payload = self._ledger.begin_delivery(self.attempt, is_to_client=False)
        self._connection.publish(Message(f"up/{self.id}", payload, qos=1), delivery.acknowledge)

    def reconnect(self) -> None:
        """Ends its connection with a DISCONNECT, and makes a new one."""
        assert self._connection and self.attempt, "only a connected client can disconnect"
        self.attempt.client_has_left = True
        self._connection.disconnect()

    def leave(self, is_orderly: bool) -> None:
        """Leaves for good: with a last value of its own and a DISCONNECT, or by closing the socket, which publishes the will."""
        assert self._connection and self.attempt, "only a connected client can leave"
        self.has_left = self.attempt.client_has_left = True
        if is_orderly:
            self.true_presence = "left"
            self._connection.publish(self._presence("left", self.attempt))
            self._connection.disconnect()
        else:
            self.true_presence = WILL
            self._connection.close()

    async def _connect(self, due: float) -> tuple[Connection, Attempt] | None:
        """Returns None if it has left after its last attempt."""
        began = due
        while True:
            await asyncio.sleep(due - time.monotonic())
            self.instance = await self.choose_instance()
            attempt = self._ledger.begin_attempt(self.id, self.instance)
            attempt.connect_id = f"{self.id}-{attempt.number}" if self.kind.changes_id else self.id
            self.attempts.append(attempt)
            try:
                async with asyncio.timeout(USUAL_PATIENCE_S if self.attempt else self.kind.patience_s):
                    stream = await open_stream(self._tier.hosts[self.instance], self._tier.serves(self.kind.transport), self.kind.source)
                    attempt.sent_at = time.monotonic()
                    connection = await Connection.open(stream, self._connect_fields(attempt))
            except OSError as error:
                attempt.ended_at, attempt.is_given_up = time.monotonic(), isinstance(error, TimeoutError)
                if len(self.attempts) == self.kind.attempts_max:
                    self.has_left = True
                    return None
                due = time.monotonic() + self.kind.retry_s
                # Chance decides whether a kill hits a client just before its CONNACK or just after. Its wait begins anew in both cases.
                if attempt.is_cut:
                    began = due
            else:
                attempt.accepted_at = time.monotonic()
                attempt.whole_wait_s = attempt.accepted_at - began
                return connection, attempt

    def _connect_fields(self, attempt: Attempt) -> Connect:
        kind = self.kind
        return Connect(
            client_id=attempt.connect_id,
            version=kind.version,
            keep_alive_s=kind.keep_alive_s,
            keeps_session=kind.keeps_session,
            will=self._presence(WILL, attempt) if kind.has_will else None,
            will_delay_s=kind.will_delay_s,
            password=f"token-{attempt.number}" if kind.changes_password else "secret",
        )

    async def _serve(self, connection: Connection, attempt: Attempt) -> None:
        self._connection, self.attempt = connection, attempt
        # An attempt that ended before its birth message may have left a session without the subscription.
        is_subscribed = connection.is_session_present and all(each.born_at for each in self.attempts[:-1])
        # In this order, the birth message proves that the broker has the subscription.
        if (self.kind.talks or self.kind.reads_slowly) and not is_subscribed:
            attempt.has_joined_group = self.kind.shares
            connection.subscribe(shared_filter(self.id) if self.kind.shares else f"down/{self.id}", self.kind.qos)
        connection.publish(self._presence(BIRTH, attempt))
        async for message in connection.messages():
            self._ledger.record_arrival(message.payload)
            if self.is_reading_slowly:
                await asyncio.sleep(SLOW_READ_PAUSE_S)

    def _presence(self, value: str, attempt: Attempt) -> Message:
        return Message(f"presence/{self.id}", presence_payload(value, attempt), retain=self.kind.retains)


def shared_filter(client_id: str) -> str:
    """The subscription of a share group that has two members: a client, and the backend."""
    return f"$share/workers/down/{client_id}"
