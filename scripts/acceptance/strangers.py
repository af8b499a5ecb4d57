#!/usr/bin/env python3
"""Attackers and legitimate clients for the tests of `source`, `[bans]`, `admission` and `mqtt.limits`.

  flood    opens connections from random addresses of a network, up to --rate a second
  known    clients that connect again and again, each with its own address and client id
  there    connected clients that measure how long their pings take
  limit    one address that exceeds its rate limit, and spreads its connections differently over the members every few seconds
  slow     connections that send a byte a second
  packets  a client that breaks each limit of `mqtt.limits` in turn, and checks the reason code that it receives
  spread   measures how long a ban takes to reach all members
  load     HTTP servers that report the load of a broker: HOST:PORT=LOAD

Each prints its results. `packets` and `spread` exit with 1 if these are wrong. It needs only Python's standard library.
"""

import argparse
import asyncio
import collections
import ipaddress
import itertools
import json
import random
import select
import socket
import struct
import sys
import time
import urllib.request

from clients import address, client_hello, connect_packet, text

BIND_ADDRESS_NO_PORT = 24
# Closing sends a RST, so that thousands of connections leave no sockets in TIME_WAIT.
RESET = struct.pack("ii", 1, 0)


def dial(source, target):
    """Starts a non-blocking connect from an address of this host."""
    client = socket.socket(socket.AF_INET6 if ":" in target[0] else socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
    if source:
        client.setsockopt(socket.SOL_IP, BIND_ADDRESS_NO_PORT, 1)
        client.bind((source, 0))
    client.connect_ex(target)
    return client


def was_closed(client):
    """Whether the other side has closed the connection."""
    try:
        while client.recv(4096):
            pass
        return True
    except BlockingIOError:
        return False
    except OSError:
        return True


def flood(options):
    """One in ten connections sends a valid CONNECT, the others garbage."""
    targets = itertools.cycle([address(target) for target in options.target])
    network = ipaddress.ip_network(options.source)
    chance = random.Random(options.source)
    first, size = int(network.network_address), network.num_addresses
    living = collections.deque()
    sources = set()
    begin = time.monotonic()
    made = closed = 0
    while time.monotonic() < begin + options.seconds:
        source = first + 1 + chance.randrange(size - 2)
        client = dial(str(ipaddress.ip_address(source)), next(targets))
        sources.add(source)
        made += 1
        try:
            client.send(connect_packet("311", f"stranger-{made}") if made % 10 == 0 else b"\x20GET / HTTP")
        except OSError:
            pass
        living.append(client)
        if len(living) > options.open:
            client = living.popleft()
            closed += was_closed(client)
            client.close()
        ahead = begin + made / options.rate - time.monotonic()
        if ahead > 0.002:
            time.sleep(ahead)
    took = time.monotonic() - begin
    print(json.dumps({"per_second": round(made / took), "made": made, "addresses": len(sources), "closed": closed}))


async def join(source, target, client_id):
    """Connects a client. Returns (writer, None), or (None, error) if the CONNACK refuses it."""
    reader, writer = await asyncio.open_connection(*target, local_addr=(source, 0) if source else None)
    try:
        writer.write(connect_packet("311", client_id))
        connack = await reader.readexactly(4)
    except BaseException:
        writer.transport.abort()
        raise
    if connack[3] == 0:
        return writer, None
    writer.transport.abort()
    return None, f"connack {connack[3]}"


async def attempt(source, target, client_id, timeout):
    """As `join`, with all failures as text."""
    try:
        return await asyncio.wait_for(join(source, target, client_id), timeout)
    except TimeoutError:
        return None, "timeout"
    except ConnectionRefusedError:
        return None, "nobody there"
    except (OSError, asyncio.IncompleteReadError):
        return None, "closed"


async def known(options):
    """Each client returns to the same member with the same client id."""
    targets = [address(target) for target in options.target]
    sources = ipaddress.ip_network(options.source)
    why = collections.Counter()
    took = []

    async def come(number):
        begin = time.monotonic()
        writer, failure = await attempt(str(sources[1 + number]), targets[number % len(targets)], f"known-{number}", options.timeout)
        if failure:
            why[failure] += 1
            return
        took.append(time.monotonic() - begin)
        await asyncio.sleep(0.1)
        writer.write(b"\xe0\0")
        writer.close()

    begin = time.monotonic()
    tasks = []
    for number in range(int(options.rate * options.seconds)):
        await asyncio.sleep(max(0, begin + number / options.rate - time.monotonic()))
        tasks.append(asyncio.ensure_future(come(number % options.count)))
    await asyncio.gather(*tasks)
    print(json.dumps({"in": len(took), "failed": sum(why.values()), "why": why, **percentiles(took)}))


def percentiles(took):
    took.sort()
    return {f"p{part}_ms": round(took[len(took) * part // 100] * 1000, 1) for part in (50, 99) if took}


async def there(options):
    """Each client sends pings, which the broker answers."""
    took, lost = [], 0
    sources = ipaddress.ip_network(options.source)

    async def stay(number, target):
        nonlocal lost
        reader, writer = await asyncio.open_connection(*target, local_addr=(str(sources[1 + number]), 0))
        writer.write(connect_packet("311", f"there-{number}"))
        await reader.readexactly(4)
        end = time.monotonic() + options.seconds
        try:
            while time.monotonic() < end:
                await asyncio.sleep(random.uniform(0, 2 * options.count / options.rate))
                begin = time.monotonic()
                writer.write(b"\xc0\0")
                await reader.readexactly(2)
                took.append(time.monotonic() - begin)
        except (OSError, asyncio.IncompleteReadError):
            lost += 1
        writer.close()

    targets = [address(target) for target in options.target]
    await asyncio.gather(*(stay(number, targets[number % len(targets)]) for number in range(options.count)))
    print(json.dumps({"asked": len(took), "lost": lost, **percentiles(took)}))


async def limit(options):
    """Prints the admitted and the attempted connections of each second."""
    targets = [address(target) for target in options.target]
    splits = [[int(part) for part in split.split("/")] for split in options.splits.split(",")]
    chance = random.Random(1)
    admitted, asked = collections.Counter(), collections.Counter()
    begin = time.monotonic()

    def second():
        return int(time.monotonic() - begin)

    async def come(number, target):
        at = second()
        writer, failure = await attempt(options.source, target, f"one-{number}", 5)
        asked[at] += failure != "nobody there"
        if writer:
            admitted[second()] += 1
            writer.write(b"\xe0\0")
            writer.close()

    tasks = []
    due = begin
    for number in itertools.count():
        # After a delay of this process, missed connections are skipped, because a burst would exceed the rate.
        due = max(due + 1 / options.rate, time.monotonic() - 0.1)
        await asyncio.sleep(max(0, due - time.monotonic()))
        if second() >= options.seconds:
            break
        split = splits[int(second() / options.every) % len(splits)]
        tasks.append(asyncio.ensure_future(come(number, chance.choices(targets, split)[0])))
    await asyncio.gather(*tasks)
    seconds = range(int(options.seconds))
    print(json.dumps({"admitted": [admitted[at] for at in seconds], "asked": [asked[at] for at in seconds]}))


def slow_payload(stage):
    """Returns the bytes that are sent slowly in this stage. They never complete it."""
    return {
        "accept": b"",
        "connect": connect_packet("311", "x" * 100),
        "tls": client_hello(),
        "ws": b"GET /mqtt HTTP/1.1\r\nHost: tier\r\nX: " + b"x" * 1000,
        "admin": b"GET /api/v1/status HTTP/1.1\r\nHost: tier\r\nX: " + b"x" * 1000,
    }[stage]


def rss_kib(pid):
    with open(f"/proc/{pid}/status", encoding="ascii") as status:
        return next(int(line.split()[1]) for line in status if line.startswith("VmRSS"))


class Slow:
    """Slow connections, and how long they lasted, by stage."""

    def __init__(self):
        self.poller = select.epoll()
        self.living = {}
        self.lasted = collections.defaultdict(list)

    def begin(self, source, stage, target):
        client = dial(source, target)
        self.living[client.fileno()] = (client, stage, time.monotonic())
        self.poller.register(client.fileno(), select.EPOLLIN | select.EPOLLHUP | select.EPOLLERR)

    def send(self, payloads, at):
        for client, stage, _ in self.living.values():
            try:
                client.send(payloads[stage][at : at + 1])
            except OSError:
                pass

    def poll(self, seconds):
        for descriptor, _ in self.poller.poll(seconds, 1000):
            client, stage, since = self.living[descriptor]
            if was_closed(client):
                self.lasted[stage].append(time.monotonic() - since)
                self.poller.unregister(descriptor)
                del self.living[descriptor]
                client.close()


def slow(options):
    """Prints how long the connections of each stage lasted, and the memory that one costs the process."""
    stages = dict(stage.split("=") for stage in options.stage)
    payloads = {stage: slow_payload(stage) for stage in stages}
    before = rss_kib(options.pid)
    most, of = before, 1
    slow_ones = Slow()

    def weigh():
        """Measures memory until the first connections reach their deadline. Those of the admin API are closed earlier."""
        nonlocal most, of
        if all(stage == "admin" or not spans for stage, spans in slow_ones.lasted.items()):
            most, of = rss_kib(options.pid), max(len(slow_ones.living), 1)

    begin = time.monotonic()
    for number in range(options.count):
        source = str(ipaddress.ip_address(options.source) + number)
        for stage, target in stages.items():
            slow_ones.begin(source, stage, address(target))
        if number % 50 == 0:
            slow_ones.poll(0)
            weigh()
    sent = 0
    while slow_ones.living and time.monotonic() < begin + options.seconds:
        if time.monotonic() - begin >= sent:
            slow_ones.send(payloads, sent)
            sent += 1
        slow_ones.poll(0.05)
        weigh()
    for stage in stages:
        spans = slow_ones.lasted[stage]
        first_and_last = [round(span, 1) for span in (min(spans, default=0), max(spans, default=0))]
        print(json.dumps({"stage": stage, "closed": len(spans), "after_s": first_and_last}))
    report = {"connections": of, "rss_kib": [before, most, rss_kib(options.pid)], "bytes_each": (most - before) * 1024 // of}
    print(json.dumps(report))


def publish(topic, payload=b"x", flags=0, properties=b""):
    body = text(topic) + (b"\0\1" if flags & 6 else b"") + bytes([len(properties)]) + properties + payload
    length = bytes([len(body)]) if len(body) < 128 else bytes([len(body) & 127 | 128, len(body) >> 7])
    return bytes([0x30 | flags]) + length + body


def enter(target, client_id):
    """Connects a client with MQTT 5.0."""
    client = socket.create_connection(target, timeout=10)
    client.sendall(connect_packet("5", client_id))
    length = client.recv(2, socket.MSG_WAITALL)[1]
    client.recv(length, socket.MSG_WAITALL)
    return client


def reply_until_close(target, sent):
    """Sends data and returns what the client receives until the connection is closed."""
    with enter(target, "breaks") as client:
        client.sendall(sent)
        received = b""
        while piece := client.recv(4096):
            received += piece
        return received


def eager(target, sent):
    """Returns how long two pings take that are sent after the data. The first may be read together with the data."""
    with enter(target, "eager") as client:
        begin = time.monotonic()
        client.sendall(sent)
        for _ in range(2):
            client.sendall(b"\xc0\0")
            client.recv(2, socket.MSG_WAITALL)
        return time.monotonic() - begin


def packets(options):
    """Expects these limits: packet_bytes_max = 512, topic_bytes_max = 20, topic_levels_max = 3, topic_alias_max = 2, retain = false,
    qos_max = 1, and publishes_per_second = `--rate`."""
    target = address(options.target[0])
    rules = [
        ("packet_bytes_max", publish(b"a", b"x" * 512), 0x95),
        ("topic_bytes_max", publish(b"a" * 21), 0x90),
        ("topic_levels_max", publish(b"a/b/c/d"), 0x90),
        ("topic_alias_max", publish(b"a", properties=b"\x23\0\3"), 0x94),
        ("retain", publish(b"a", flags=1), 0x9A),
        ("qos_max", publish(b"a", flags=4), 0x9B),
        ("no end of its length", b"\x30\xff\xff\xff\xff\x01", 0x81),
    ]
    good = True
    for name, sent, code in rules:
        received = reply_until_close(target, sent)
        is_right = received == bytes([0xE0, 1, code])
        good &= is_right
        print(f"{name}: {sent[:12].hex()}... heard {received.hex() or 'nothing'}{'' if is_right else f', not {code:#x}'}")
    count = 3 * int(options.rate)
    took = eager(target, publish(b"a") * count)
    print(f"{count} messages at once, {options.rate:.0f} a second allowed: the next word is heard after {took:.1f} s")
    return 0 if good and 1.8 < took < 3.5 else 1


def spread(options):
    """Waits until each target lists a ban."""
    first = {}
    begin = time.monotonic()
    while len(first) < len(options.target) and time.monotonic() < begin + options.seconds:
        for target in options.target:
            if target not in first:
                with urllib.request.urlopen(f"http://{target}/api/v1/bans", timeout=5) as answer:
                    if any(ban["cidr"] == options.source for ban in json.load(answer)["bans"]):
                        first[target] = time.monotonic()
        time.sleep(0.01)
    if len(first) < len(options.target):
        print(f"only {len(first)} of {len(options.target)} have heard of it")
        return 1
    print(f"{round(max(first.values()) * 1000 - min(first.values()) * 1000)}")
    return 0


async def load(options):
    """Answers every request with `{"load": N}`."""

    def answer(number):
        async def accepted(reader, writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b'HTTP/1.0 200 OK\r\n\r\n{"load": %s}' % number.encode())
            writer.close()

        return accepted

    for target in options.target:
        place, _, number = target.partition("=")
        await asyncio.start_server(answer(number), *address(place))
    print("listening", flush=True)
    await asyncio.Event().wait()


def arguments():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("command", choices=["flood", "known", "there", "limit", "slow", "packets", "spread", "load"])
    parser.add_argument("--target", action="append", default=[], help="HOST:PORT, several are used in turn")
    parser.add_argument("--stage", action="append", default=[], help="STAGE=HOST:PORT of `slow`: accept, connect, tls, ws, admin")
    parser.add_argument("--source", help="an address or a network of this host")
    parser.add_argument("--rate", type=float, default=100, help="connections, pings or publishes a second")
    parser.add_argument("--seconds", type=float, default=5)
    parser.add_argument("--timeout", type=float, default=10)
    parser.add_argument("--count", type=int, default=100)
    parser.add_argument("--open", type=int, default=1000, help="connections of a flood at once")
    parser.add_argument("--splits", default="80/15/5", help="parts of the targets of `limit`, one after the other")
    parser.add_argument("--every", type=float, default=3, help="seconds of a split")
    parser.add_argument("--pid", type=int, help="process whose memory `slow` measures")
    return parser.parse_args()


if __name__ == "__main__":
    given = arguments()
    run = globals()[given.command]
    sys.exit(asyncio.run(run(given)) if asyncio.iscoroutinefunction(run) else run(given))
