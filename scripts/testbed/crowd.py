"""Many plain connections that never reconnect, so each refusal and each loss is counted. `client` has a device that does."""

import asyncio
import collections
import contextlib
import itertools
import math
import os
import random
import time
from collections.abc import Coroutine, Iterator

from .connection import Connection, Refused
from .mqtt import Connect, Message, Version
from .process import SETUP_TIMEOUT_S, until
from .stream import Target

JOINS_AT_ONCE = 50
KEEP_ALIVE_S = 60
# Late arrivals come together, but only those of this time. Otherwise a process that lacks CPU would fall ever further behind.
CATCH_UP_S = 0.1

_ids = (f"c{os.getpid()}-{number}" for number in itertools.count())


class Crowd:
    """Its clients use the targets in turn."""

    def __init__(self, *targets: Target, version: Version = Version.V5, ids: Iterator[str] = _ids, timeout_s: float = 15.0) -> None:
        # The time to the CONNACK, of each client that was accepted.
        self.waits_s: list[float] = []
        # The other clients, by cause.
        self.failures: collections.Counter[str] = collections.Counter()
        # When the other side has closed a connection, on the monotonic clock.
        self.lost_at: list[float] = []
        self.most_open = 0
        self.sent = 0
        # The round trip of each message that has come back.
        self.echoes_s: list[float] = []
        self._targets, self._version, self._ids, self._timeout_s = itertools.cycle(targets), version, ids, timeout_s
        self._open: set[Connection] = set()
        self._is_leaving = False
        # Those that end by themselves once the crowd leaves, and those that have to be cancelled.
        self._passing: list[asyncio.Task[None]] = []
        self._staying: list[asyncio.Task[None]] = []

    def __str__(self) -> str:
        text = f"{len(self.waits_s)} accepted ({_percentiles(self.waits_s)}), {self.failures.total()} failed, {self.lost} lost"
        return text + (f", {len(self.echoes_s)} of {self.sent} messages back ({_percentiles(self.echoes_s)})" if self.sent else "")

    @property
    def lost(self) -> int:
        return len(self.lost_at)

    @property
    def harm(self) -> dict[str, int]:
        """All that went wrong; empty if nothing did. Messages count as missing while they are under way, so read it after `leave`."""
        counts = {**self.failures, "lost": self.lost, "missing messages": self.sent - len(self.echoes_s)}
        return {what: count for what, count in counts.items() if count}

    async def join(self, count: int, talks_every_s: float | None = None) -> None:
        """Connects clients that stay, and returns when each has its answer. Those that talk send messages with QoS 1 to themselves."""
        turns = asyncio.Semaphore(JOINS_AT_ONCE)

        async def join_one() -> None:
            async with turns:
                connection = await self._connect()
            if connection:
                self._staying.append(asyncio.create_task(self._stay(connection, None)))
                if talks_every_s:
                    self._pass(self._talk(connection, talks_every_s))

        await asyncio.gather(*(join_one() for _ in range(count)))

    def arrive(self, per_second: float, stay_s: float, count: float = math.inf) -> asyncio.Task[None]:
        """Lets clients come and go at a steady rate, until `leave`. The task ends when the last one has begun to connect."""

        async def visit() -> None:
            if connection := await self._connect():
                await self._stay(connection, stay_s)

        async def arrivals() -> None:
            due, number = time.monotonic(), 0
            while number < count and not self._is_leaving:
                self._pass(visit())
                due, number = max(due + 1 / per_second, time.monotonic() - CATCH_UP_S), number + 1
                # A sleep lasts for a whole turn of the event loop, which would limit the rate of a busy process.
                if (ahead_s := due - time.monotonic()) > 0:
                    await asyncio.sleep(ahead_s)

        return self._pass(arrivals())

    async def leave(self) -> None:
        """Waits for the clients and messages that are under way, and disconnects all."""
        self._is_leaving = True
        while self._passing:
            await self._passing.pop()
        await until(lambda: self.lost > 0 or len(self.echoes_s) >= self.sent, SETUP_TIMEOUT_S)
        for task in self._staying:
            task.cancel()
        for task in self._staying:
            with contextlib.suppress(asyncio.CancelledError):
                await task

    def _pass(self, coroutine: Coroutine[None, None, None]) -> asyncio.Task[None]:
        self._passing.append(asyncio.create_task(coroutine))
        return self._passing[-1]

    async def _connect(self) -> Connection | None:
        target, fields, begin = next(self._targets), Connect(next(self._ids), self._version, KEEP_ALIVE_S), time.monotonic()
        try:
            async with asyncio.timeout(self._timeout_s):
                connection = await Connection.open(await target.open(), fields)
        except OSError as error:
            self.failures[str(error) if isinstance(error, Refused) else type(error).__name__] += 1
            return None
        self.waits_s.append(time.monotonic() - begin)
        self._open.add(connection)
        self.most_open = max(self.most_open, len(self._open))
        return connection

    async def _stay(self, connection: Connection, seconds: float | None) -> None:
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    async for message in connection.messages():
                        self.echoes_s.append(time.monotonic() - float(message.payload))
                self.lost_at.append(time.monotonic())
        finally:
            self._open.remove(connection)
            connection.disconnect()
            connection.close()

    async def _talk(self, connection: Connection, every_s: float) -> None:
        topic = f"talk/{next(_ids)}"
        connection.subscribe(topic, qos=1)
        # Spreads the messages of the clients over the interval.
        await asyncio.sleep(random.uniform(0, every_s))
        while connection in self._open and not self._is_leaving:
            self.sent += 1
            connection.publish(Message(topic, str(time.monotonic()).encode(), qos=1))
            await asyncio.sleep(every_s)


def _percentiles(times_s: list[float]) -> str:
    ordered = sorted(times_s) or [math.nan]
    return ", ".join(f"p{percent} {1000 * ordered[(len(ordered) - 1) * percent // 100]:.0f} ms" for percent in (50, 99, 100))
