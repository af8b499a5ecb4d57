"""Runs many kinds of clients, well-behaved and faulty ones, until SIGTERM.

Then it waits for the remaining clients to finish, and prints the results as a JSON object.
"""

import argparse
import asyncio
import collections
import json
import pathlib
import random
import socket
import ssl
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent / "acceptance"))
from clients import EchoClient, client_hello, connect_packet, send_hostile, stop_event

# Linux: a socket that is closed in this state sends no FIN or RST.
TCP_REPAIR = 19
# Prefix of the client addresses that are banned from time to time.
BANNED_PREFIX = "127.0.66"
# Maximum time for a reply, or for the end of a faulty connection: longer than all timeouts and the longest stop of a process.
CLIENT_TIMEOUT = 30


class ClientGroup:
    def __init__(self, options, stopped):
        self.options, self.stopped = options, stopped
        self.random = random.Random(options.seed)
        self.context = ssl.create_default_context(cafile=options.ca)
        self.number = 0
        self.kinds, self.failed = collections.Counter(), collections.Counter()
        self.sent = 0
        # Connections that were closed by the other side.
        self.cuts = []
        # Messages that did not arrive, although the connection stayed open.
        self.missing = []
        # Faulty connections that were not closed.
        self.kept = []
        # The longest delay of this process's event loop, in seconds.
        self.lag = 0

    async def connect(self, port=0):
        """Opens a TCP connection, or a TLS connection in 30 % of the cases. Returns its addresses, a reader and a writer."""
        instance = self.random.choice(self.options.door)
        source = (f"{BANNED_PREFIX}.{self.random.randint(1, 250)}", 0) if self.random.random() < 0.2 else None
        secured = {"ssl": self.context, "server_hostname": "soak.example"} if not port and self.random.random() < 0.3 else {}
        port = port or (8883 if secured else 1883)
        opening = asyncio.open_connection(instance, port, local_addr=source, **secured)
        reader, writer = await asyncio.wait_for(opening, 10)
        # There is no address if the connection has already been closed.
        name = writer.get_extra_info("sockname")
        if name is None:
            raise ConnectionResetError
        host, port = name
        return {"instance": instance, "client": f"{host}:{port}"}, reader, writer

    async def join(self, keep_alive=60):
        where, reader, writer = await self.connect()
        try:
            self.number += 1
            writer.write(connect_packet("311", f"soak-{self.options.seed}-{self.number}", keep_alive))
            connack = await asyncio.wait_for(reader.readexactly(4), 20)
            if connack != b"\x20\x02\x00\x00":
                raise ConnectionError(f"connack {connack.hex()}")
        except BaseException:
            writer.transport.abort()
            raise
        return where, reader, writer

    async def pause(self, shortest, longest):
        """Waits for a random time, or until SIGTERM. Returns False after SIGTERM."""
        try:
            await asyncio.wait_for(self.stopped.wait(), self.random.uniform(shortest, longest))
        except TimeoutError:
            return True
        return False

    def cut(self, where, what):
        self.cuts.append(where | {"at": time.monotonic(), "what": what})

    async def talk(self):
        """Sends messages to itself, and disconnects when all have arrived."""
        where, reader, writer = await self.join()
        self.number += 1
        client = EchoClient(self.number, reader, writer)
        listening = asyncio.ensure_future(client.listen())
        until = time.monotonic() + self.random.uniform(2, 20)
        while not client.lost and time.monotonic() < until and await self.pause(0.1, 1):
            client.publish()
        deadline = time.monotonic() + CLIENT_TIMEOUT
        while not client.lost and client.back < client.sent and time.monotonic() < deadline:
            await asyncio.sleep(0.05)
        self.sent += client.sent
        if client.lost:
            self.cut(where, f"{client.sent} sent, {client.back} back")
        elif client.back < client.sent:
            self.missing.append(where | {"messages": client.sent - client.back})
        listening.cancel()
        leave(writer)

    async def idle(self):
        where, reader, writer = await self.join()
        reading = asyncio.ensure_future(reader.read(1))
        pause = asyncio.ensure_future(self.pause(1, 15))
        await asyncio.wait((reading, pause), return_when=asyncio.FIRST_COMPLETED)
        if reading.done():
            self.cut(where, f"idle, {reading.exception()!r}")
        reading.cancel()
        pause.cancel()
        leave(writer)

    async def vanish(self):
        """Disappears without a FIN, as a device that loses power."""
        _, _, writer = await self.join(keep_alive=5)
        await self.pause(0, 5)
        vanish(writer)

    async def abort(self):
        _, _, writer = await self.join()
        writer.transport.abort()

    async def hostile(self):
        """Sends garbage, or incomplete or invalid packets."""
        where, reader, writer = await self.connect(1883)
        kind = self.random.choice(("garbage", "half", "tls", "level", "malformed", "publish"))
        await send_hostile(kind, writer)
        await self.be_turned_away(where | {"what": kind}, reader, writer)

    async def half_shake(self):
        """Sends a part of a TLS handshake. Then it disappears without a FIN, or waits to be closed."""
        where, reader, writer = await self.connect(8883)
        hello = client_hello()
        writer.write(hello[: self.random.randint(1, len(hello))])
        if self.random.random() < 0.5:
            await self.pause(0, 1)
            vanish(writer)
        else:
            await self.be_turned_away(where | {"what": "half a handshake"}, reader, writer)

    async def be_turned_away(self, where, reader, writer):
        try:
            await asyncio.wait_for(reader.read(), CLIENT_TIMEOUT)
        except TimeoutError:
            self.kept.append(where)
        finally:
            writer.transport.abort()

    async def watch_lag(self):
        while True:
            due = time.monotonic() + 0.1
            await asyncio.sleep(0.1)
            self.lag = max(self.lag, time.monotonic() - due)

    async def one_after_another(self):
        kinds = {self.talk: 40, self.idle: 15, self.vanish: 15, self.abort: 5, self.hostile: 15, self.half_shake: 10}
        await self.pause(0, 2)
        while not self.stopped.is_set():
            kind = self.random.choices(list(kinds), kinds.values())[0]
            self.kinds[kind.__name__] += 1
            try:
                await kind()
            except (TimeoutError, OSError, asyncio.IncompleteReadError, ssl.SSLError) as error:
                self.failed[type(error).__name__] += 1
                await self.pause(0.2, 1)


def vanish(writer):
    connection = writer.get_extra_info("socket")
    # The other side may have closed the connection already.
    if connection is not None and connection.fileno() >= 0:
        connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
    writer.transport.abort()


def leave(writer):
    writer.write(b"\xe0\0")
    writer.close()


async def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--door", action="append", required=True, help="address of an instance")
    parser.add_argument("--ca", required=True)
    parser.add_argument("--clients", type=int, default=200, help="at once")
    parser.add_argument("--seed", type=int, required=True)
    options = parser.parse_args()
    group = ClientGroup(options, stop_event())
    watching = asyncio.ensure_future(group.watch_lag())
    await asyncio.gather(*(group.one_after_another() for _ in range(options.clients)))
    watching.cancel()
    names = ("kinds", "failed", "sent", "cuts", "missing", "kept", "lag")
    print(json.dumps({name: getattr(group, name) for name in names}))


if __name__ == "__main__":
    asyncio.run(main())
