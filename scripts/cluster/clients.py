"""The clients of the test cluster, in their own container: idle clients, publishers, and one observer per broker.

It reads commands as JSON lines from standard input, and answers each with a JSON line:
  {"do": "open", "idle": N, "publishers": N}   starts so many clients
  {"do": "turnover", "rate": N}                every idle client disconnects and connects again, N a second
  {"do": "report"}                             returns counts, and the number of clients that each broker reports
  {"do": "settle", "seconds": N}               stops publishing, and waits up to N seconds for unfinished messages
  {"do": "publish"}                            starts publishing again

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
import struct
import sys
import time

from framed import Framed

TIER = ("tidegate.test", 1883)
BROKERS = ("brokers.test", 1883)
# All sessions here are clean. `clients/connected` would count sockets, and that of a probe that was cut off stays for 90 s.
SESSIONS = b"$SYS/broker/clients/total"
FRAMED_PORT = 8083
CONNECT_TIMEOUT = 3.0
KEEP_ALIVE = 6
PUBLISH_EVERY = 0.2
# A publisher closes its connection if a message is not complete after this time, seconds.
STALLED_AFTER = 5.0


def text(value):
    return struct.pack(">H", len(value)) + value


def packet(first, body):
    assert len(body) < 16384
    length = bytes([len(body)]) if len(body) < 128 else bytes([len(body) & 0x7F | 0x80, len(body) >> 7])
    return bytes([first]) + length + body


async def resolve(name, port):
    found = await asyncio.get_running_loop().getaddrinfo(name, port, type=socket.SOCK_STREAM, family=socket.AF_INET)
    return [entry[4] for entry in found]


class Refused(Exception):
    """A CONNACK with an error."""


class Connection:
    """One MQTT 3.1.1 connection."""

    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer
        self.heard = time.monotonic()

    @classmethod
    async def open(cls, address, client_id):
        reader, writer = await asyncio.open_connection(*address)
        if address[1] == FRAMED_PORT:
            try:
                writer = await Framed.ask(reader, writer, "/mqtt")
                reader = writer.reader
            except BaseException:
                writer.transport.abort()
                raise
        self = cls(reader, writer)
        try:
            body = text(b"MQTT") + bytes([4, 2]) + struct.pack(">H", KEEP_ALIVE) + text(client_id.encode())
            self.send(packet(0x10, body))
            first, body = await self.receive()
            if first != 0x20 or body[1] != 0:
                raise Refused()
        except BaseException:
            self.abort()
            raise
        return self

    def send(self, data):
        self.writer.write(data)

    async def receive(self):
        first = (await self.reader.readexactly(1))[0]
        length = shift = 0
        while True:
            byte = (await self.reader.readexactly(1))[0]
            length |= (byte & 0x7F) << shift
            shift += 7
            if byte < 128:
                break
        body = await self.reader.readexactly(length)
        self.heard = time.monotonic()
        return first, body

    def abort(self):
        self.writer.transport.abort()

    async def keep_alive(self):
        """Sends pings. Returns when nothing has been received for too long."""
        while time.monotonic() - self.heard < 1.5 * KEEP_ALIVE:
            await asyncio.sleep(KEEP_ALIVE / 2)
            self.send(b"\xc0\0")

    async def life(self, handle):
        """Handles received packets until the connection ends."""

        async def receiving():
            while True:
                handle(self, *await self.receive())

        tasks = [asyncio.ensure_future(receiving()), asyncio.ensure_future(self.keep_alive())]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
            self.abort()


class ClientGroup:
    def __init__(self):
        self.failed = collections.Counter()
        self.failed_at: collections.Counter[str] = collections.Counter()
        self.lost_connections = 0
        self.attempts = 0
        self.clients = []
        self.publishers = []
        self.publishing = True
        self.brokers = {}

    async def connect(self, client_id):
        """Tries all addresses in turn until one accepts the client."""
        while True:
            try:
                # Every third client always uses WebSocket.
                framed = int(client_id.rpartition("-")[2]) % 3 == 0
                addresses = await resolve(TIER[0], FRAMED_PORT if framed else TIER[1])
            except OSError:
                self.failed["dns"] += 1
                addresses = []
            random.shuffle(addresses)
            for address in addresses:
                self.attempts += 1
                try:
                    return await asyncio.wait_for(Connection.open(address, client_id), CONNECT_TIMEOUT)
                except TimeoutError:
                    self.failed["timeout"] += 1
                except asyncio.IncompleteReadError:
                    self.failed["closed"] += 1
                except Refused:
                    self.failed["connack"] += 1
                except ConnectionResetError:
                    self.failed["reset"] += 1
                except OSError as error:
                    self.failed[type(error).__name__] += 1
                self.failed_at[address[0]] += 1
            await asyncio.sleep(random.uniform(0.2, 1.0))

    def is_open(self):
        return sum(client.open for client in self.clients + self.publishers)

    async def watch(self):
        """Reads the number of clients from each broker, over direct connections."""
        watched = {}
        while True:
            try:
                addresses = await resolve(*BROKERS)
            except OSError:
                addresses = []
            for address in addresses:
                if address not in watched or watched[address].done():
                    watched[address] = asyncio.ensure_future(self.watch_one(address))
            await asyncio.sleep(0.5)

    async def watch_one(self, address):
        def handle(_, first, body):
            if first >> 4 == 3:
                self.brokers[address[0]] = int(body[2 + struct.unpack(">H", body[:2])[0] :]) - 1

        try:
            connection = await asyncio.wait_for(Connection.open(address, f"watch-{random.getrandbits(32):x}"), 2)
            connection.send(packet(0x82, b"\0\1" + text(SESSIONS) + b"\0"))
            await connection.life(handle)
        except (OSError, Refused, TimeoutError, asyncio.IncompleteReadError):
            pass
        finally:
            self.brokers.pop(address[0], None)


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
            await self.connection.life(lambda *_: None)
            self.open = False
            if self.leaving:
                self.leaving = False
                continue
            self.group.lost_connections += 1
            await asyncio.sleep(random.uniform(0.2, 1.0))

    def leave(self):
        if self.open:
            self.leaving = True
            self.connection.send(b"\xe0\0")
            self.connection.writer.close()


class Publisher:
    def __init__(self, group, number):
        self.group, self.name = group, f"publisher-{number}"
        self.topic = f"qos1/{number}".encode()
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
            await connection.life(self.handle)
            publishing.cancel()
            await asyncio.gather(publishing, return_exceptions=True)
            self.open = False
            self.group.lost_connections += 1
            await asyncio.sleep(random.uniform(0.2, 1.0))

    def message(self, number, again):
        packet_id = struct.pack(">H", (number - 1) % 65535 + 1)
        return packet(0x3A if again else 0x32, text(self.topic) + packet_id + struct.pack(">Q", number))

    async def publish(self, connection):
        connection.send(packet(0x82, b"\0\1" + text(self.topic) + b"\1"))
        started = time.monotonic()
        for number in sorted(self.waiting):
            self.waiting[number] = [False, False, started]
            connection.send(self.message(number, True))
        while True:
            oldest = min((entry[2] for entry in self.waiting.values()), default=time.monotonic())
            if time.monotonic() - oldest > STALLED_AFTER:
                connection.abort()
                return
            if self.group.publishing:
                number = self.next
                self.next += 1
                self.waiting[number] = [False, False, time.monotonic()]
                connection.send(self.message(number, False))
            await asyncio.sleep(PUBLISH_EVERY)

    def handle(self, connection, first, body):
        kind = first >> 4
        if kind == 4:
            packet_id = struct.unpack(">H", body)[0]
            for number in self.waiting:
                if (number - 1) % 65535 + 1 == packet_id:
                    self.note(number, 0)
                    break
        elif kind == 3:
            start = 2 + struct.unpack(">H", body[:2])[0]
            connection.send(packet(0x40, body[start : start + 2]))
            self.note(struct.unpack(">Q", body[start + 2 :])[0], 1)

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
            case "publish":
                self.group.publishing = True
        return self.report()


async def main():
    reader = asyncio.StreamReader()
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    commands = Commands()
    while line := await reader.readline():
        print(json.dumps(await commands.answer(json.loads(line))), flush=True)


asyncio.run(main())
