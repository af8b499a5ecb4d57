"""The clients of the test cluster, in their own container: idle clients, publishers, and one observer per broker.

It reads commands as JSON lines from standard input, and answers each with a JSON line:
  {"do": "open", "idle": N, "publishers": N}   starts so many clients
  {"do": "turnover", "rate": N}                every idle client disconnects and connects again, N a second
  {"do": "report"}                             returns counts, and the number of clients that each broker reports
  {"do": "settle", "seconds": N}               stops publishing, and waits up to N seconds for unfinished messages
  {"do": "publish"}                            starts publishing again
  {"do": "name", "own": BOOLEAN}               from now on, clients use one address of the tier's own name, or all of Docker's name

The clients behave as recommended: they look up the name for each connect, try the addresses in random order, send pings,
and reconnect 0.2 to 1 s after a disconnect. They shuffle the addresses because getaddrinfo sorts them (RFC 6724, rule 9),
which cancels DNS round-robin within one subnet.

Each publisher subscribes to its own topic. A message is complete when the publisher has received its PUBACK and the
message itself. Until then it sends the message again on every new connection. So a "lost" message was never delivered,
in spite of all retries.
"""

import asyncio
import collections
import json
import random
import socket
import sys
import time
from collections.abc import Callable

from ..connection import Connection
from ..mqtt import Connect, Message
from ..names.dns import look_up
from ..stream import Stream, Transport, open_stream

TIER, BROKERS = "tidegate.test", "brokers.test"
# All sessions here are clean. `clients/connected` would count sockets, and that of a probe that was cut off stays for 90 s.
SESSIONS = "$SYS/broker/clients/total"
CONNECT_TIMEOUT = 3.0
KEEP_ALIVE = 6
PUBLISH_EVERY = 0.2
# A publisher closes its connection if a message is not complete after this time, seconds.
STALLED_AFTER = 5.0


async def resolve(name: str) -> list[str]:
    found = await asyncio.get_running_loop().getaddrinfo(name, None, type=socket.SOCK_STREAM, family=socket.AF_INET)
    return [entry[4][0] for entry in found]


async def own_address(servers: list[str]) -> list[str]:
    """One address of the tier's own name, from the first instance that answers, as through a forward zone."""
    for server in servers:
        if addresses := (await look_up(server, attempts=1)).addresses:
            return [addresses[0]]
    return []


class WatchedStream(Stream):
    """Fails when the broker has been silent for one and a half keep-alives."""

    def __init__(self, stream: Stream) -> None:
        self._stream = stream

    async def read(self, count: int) -> bytes:
        async with asyncio.timeout(1.5 * KEEP_ALIVE):
            return await self._stream.read(count)

    def write(self, data: bytes) -> None:
        self._stream.write(data)

    def close(self) -> None:
        self._stream.close()


async def connect(host: str, client_id: str, transport: Transport = Transport.TCP) -> Connection:
    async with asyncio.timeout(CONNECT_TIMEOUT):
        return await Connection.open(WatchedStream(await open_stream(host, transport)), Connect(client_id, keep_alive_s=KEEP_ALIVE))


async def receive(connection: Connection, handle: Callable[[Message], None] = lambda _: None) -> None:
    """Handles messages until the connection ends."""
    try:
        async for message in connection.messages():
            handle(message)
    finally:
        connection.close()


class ClientGroup:
    def __init__(self):
        self.failed = collections.Counter()
        self.failed_at: collections.Counter[str] = collections.Counter()
        self.lost_connections = 0
        self.attempts = 0
        self.clients = []
        self.publishers = []
        self.publishing = True
        self.uses_own_name = False
        self.brokers = {}

    async def connect(self, client_id):
        """Tries all addresses in turn until one accepts the client."""
        # Every third client always uses WebSocket.
        transport = Transport.TCP if int(client_id.rpartition("-")[2]) % 3 else Transport.WS
        while True:
            try:
                addresses = await resolve(TIER)
            except OSError:
                self.failed["dns"] += 1
                addresses = []
            random.shuffle(addresses)
            for address in await own_address(addresses) if self.uses_own_name else addresses:
                self.attempts += 1
                try:
                    return await connect(address, client_id, transport)
                except OSError as error:
                    self.failed[type(error).__name__] += 1
                self.failed_at[address] += 1
            await asyncio.sleep(random.uniform(0.2, 1.0))

    def is_open(self):
        return sum(client.open for client in self.clients + self.publishers)

    async def watch(self):
        """Reads the number of clients from each broker, over direct connections."""
        watched = {}
        while True:
            try:
                addresses = await resolve(BROKERS)
            except OSError:
                addresses = []
            for address in addresses:
                if address not in watched or watched[address].done():
                    watched[address] = asyncio.ensure_future(self.watch_one(address))
            await asyncio.sleep(0.5)

    async def watch_one(self, address):
        def handle(message):
            self.brokers[address] = int(message.payload) - 1

        try:
            connection = await connect(address, f"watch-{random.getrandbits(32):x}")
            connection.subscribe(SESSIONS, qos=0)
            await receive(connection, handle)
        except OSError:
            pass
        finally:
            self.brokers.pop(address, None)


class Idle:
    def __init__(self, group, number):
        self.group, self.name = group, f"idle-{number}"
        self.connection = None
        self.open = False
        self.leaving = False

    async def run(self):
        while True:
            self.connection = await self.group.connect(self.name)
            self.open = True
            await receive(self.connection)
            self.open = False
            if self.leaving:
                self.leaving = False
                continue
            self.group.lost_connections += 1
            await asyncio.sleep(random.uniform(0.2, 1.0))

    def leave(self):
        if self.open:
            self.leaving = True
            self.connection.disconnect()
            self.connection.close()


class Publisher:
    def __init__(self, group, number):
        self.group, self.name = group, f"publisher-{number}"
        self.topic = f"qos1/{number}"
        self.open = False
        self.next = 1
        self.complete = 0
        # number -> [acknowledged, received, time of sending]
        self.waiting = {}

    async def run(self):
        while True:
            connection = await self.group.connect(self.name)
            self.open = True
            publishing = asyncio.ensure_future(self.publish(connection))
            await receive(connection, lambda message: self.note(int(message.payload), 1))
            publishing.cancel()
            await asyncio.gather(publishing, return_exceptions=True)
            self.open = False
            self.group.lost_connections += 1
            await asyncio.sleep(random.uniform(0.2, 1.0))

    def send(self, connection, number):
        self.waiting[number] = [False, False, time.monotonic()]
        connection.publish(Message(self.topic, str(number).encode(), qos=1), on_ack=lambda: self.note(number, 0))

    async def publish(self, connection):
        connection.subscribe(self.topic, qos=1)
        for number in sorted(self.waiting):
            self.send(connection, number)
        while True:
            oldest = min((entry[2] for entry in self.waiting.values()), default=time.monotonic())
            if time.monotonic() - oldest > STALLED_AFTER:
                connection.close()
                return
            if self.group.publishing:
                self.send(connection, self.next)
                self.next += 1
            await asyncio.sleep(PUBLISH_EVERY)

    def note(self, number, part):
        entry = self.waiting.get(number)
        if entry is None:
            return
        entry[part] = True
        if entry[0] and entry[1]:
            del self.waiting[number]
            self.complete += 1


class Commands:
    def __init__(self):
        self.group = ClientGroup()
        self.tasks = [asyncio.ensure_future(self.group.watch())]

    async def open(self, command):
        group = self.group
        for kind, into, count in ((Idle, group.clients, command["idle"]), (Publisher, group.publishers, command["publishers"])):
            for _ in range(count):
                client = kind(group, len(into))
                into.append(client)
                self.tasks.append(asyncio.ensure_future(client.run()))
                await asyncio.sleep(1 / 200)
        return self.report()

    async def turnover(self, command):
        for client in list(self.group.clients):
            client.leave()
            await asyncio.sleep(1 / command["rate"])
        return self.report()

    def report(self):
        group = self.group
        return {
            "open": group.is_open(),
            "wanted": len(group.clients) + len(group.publishers),
            "attempts": group.attempts,
            "failed": sum(group.failed.values()),
            "why": dict(group.failed),
            "failed_at": dict(group.failed_at),
            "lost_connections": group.lost_connections,
            "complete": sum(publisher.complete for publisher in group.publishers),
            "under_way": sum(len(publisher.waiting) for publisher in group.publishers),
            "brokers": dict(sorted(group.brokers.items())),
        }

    async def settle(self, command):
        self.group.publishing = False
        until = time.monotonic() + command["seconds"]
        while self.report()["under_way"] and time.monotonic() < until:
            await asyncio.sleep(0.05)
        return self.report()

    async def answer(self, command):
        match command["do"]:
            case "open":
                return await self.open(command)
            case "turnover":
                return await self.turnover(command)
            case "settle":
                return await self.settle(command)
            case "name":
                self.group.uses_own_name = command["own"]
            case "publish":
                self.group.publishing = True
        return self.report()


async def main():
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    commands = Commands()
    while line := await reader.readline():
        print(json.dumps(await commands.answer(json.loads(line))), flush=True)


if __name__ == "__main__":
    asyncio.run(main())
