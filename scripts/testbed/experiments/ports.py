"""Measures the CPU time of a connect with 10 % and with 90 % of the local ports to a broker in use, beside HAProxy.

The range is Linux's default. One process may lack the descriptors for that many connections, so further processes of the same proxy hold
most of them, from the same address to the same broker. The kernel's search does not depend on who owns a port, and the taken ports lie as
that proxy leaves them. The measured process gets batches of clients around each mark. The figure is the median of its CPU time for each
client, in the kernel and outside of it.
"""

import argparse
import asyncio
import itertools
import multiprocessing
import os
import socket
import statistics
import sys
import tempfile
from pathlib import Path

from .. import mqtt
from ..acceptance.bed import HAPROXY_DEFAULTS, Bed, configure, established, eventually, listens, start, until_up
from ..process import SETUP_TIMEOUT_S, Process, SetupError

PORTS = range(32768, 61000)
MARKS = (0.1, 0.9)
BATCHES, BATCH = 5, 200
CLIENTS_AT_ONCE = 25
# With two descriptors each, they stay below a limit of 20 000.
HELD_PER_PROCESS = 8000
GROWTH_MAX, SHARE_OF_HAPROXY_MAX = 1.5, 0.2

# In a child process: both ends of its connections, and ports for its clients that are outside of the range.
_held: list[socket.socket] = []
_client_ports = itertools.count(10000)


def connect_clients(host: str, broker: socket.socket, count: int) -> None:
    """Plays the clients of the proxy on `host`, and the broker for them."""
    socket.setdefaulttimeout(SETUP_TIMEOUT_S)
    broker.settimeout(SETUP_TIMEOUT_S)
    connack = mqtt.connack(mqtt.Version.V3_1_1)
    for done in range(0, count, CLIENTS_AT_ONCE):
        clients = []
        for port in itertools.islice(_client_ports, min(CLIENTS_AT_ONCE, count - done)):
            clients.append(socket.create_connection((host, 1883), source_address=(host, port)))
            clients[-1].sendall(mqtt.connect(mqtt.Connect(f"{host}-{port}")))
        for _ in clients:
            # A probe sends nothing.
            while not (accepted := broker.accept()[0]).recv(256):
                accepted.close()
            accepted.sendall(connack)
            _held.append(accepted)
        if any(client.recv(len(connack)) != connack for client in clients):
            raise SetupError("a client did not get in")
        _held.extend(clients)


class Proxy:
    """One process of a proxy, and a child process that has the descriptors for its clients and their broker."""

    _hosts = (f"127.0.1.{last}" for last in itertools.count(1))

    def __init__(self, bed: Bed, broker: socket.socket) -> None:
        self._bed, self._broker, self._host = bed, broker, next(self._hosts)
        self._child = bed.cleanup.enter_context(multiprocessing.get_context("spawn").Pool(1))

    async def start(self, kind: str) -> Process:
        bind, broker = f"{self._host}:1883", f"{self._broker.getsockname()[0]}:1883"
        if kind == "HAProxy":
            text = f"global\n maxconn {HELD_PER_PROCESS}\n{HAPROXY_DEFAULTS}listen mqtt\n bind {bind}\n server broker {broker}\n"
            process = self._bed.start(self._host, "haproxy", "-db", "-f", str(self._bed.write(f"{self._host}.cfg", text)))
            await eventually(lambda: listens(self._host, 1883))
            return process
        instance = self._bed.instance(self._host, self._host)
        configure(instance, f'[[listeners]]\nbind = "{bind}"\n[pools.brokers]\nendpoints = ["{broker}"]\n')
        process = await start(instance)
        await until_up(instance, 1)
        return process

    def connect(self, count: int) -> None:
        self._child.apply(connect_clients, (self._host, self._broker, count))


async def costs_us(bed: Bed, kind: str, broker_host: str) -> list[float]:
    """Returns the CPU time of a connect at each mark."""
    broker = bed.cleanup.enter_context(socket.create_server((broker_host, 1883), backlog=4096))
    measured = Proxy(bed, broker)
    process = await measured.start(kind)
    costs, used = [], 0
    for mark in MARKS:
        while missing := min(HELD_PER_PROCESS, int(mark * len(PORTS)) - BATCHES * BATCH // 2 - used):
            holder = Proxy(bed, broker)
            await holder.start(kind)
            holder.connect(missing)
            used += missing
        samples = []
        for _ in range(BATCHES):
            before = process.cpu_us()
            measured.connect(BATCH)
            samples.append((process.cpu_us() - before) / BATCH)
            used += BATCH
        if await established(f"dst {broker_host}:1883") < used:
            raise SetupError(f"{kind} has lost connections")
        costs.append(statistics.median(samples))
    return costs


def measure(kind: str, broker_host: str) -> list[float]:
    with tempfile.TemporaryDirectory() as folder:
        bed = Bed(Path(folder))
        with bed.cleanup:
            costs = asyncio.run(costs_us(bed, kind, broker_host))
    print(f"| {kind} | " + " | ".join(f"{cost:.0f} µs" for cost in costs) + " |")
    return costs


def main() -> int:
    argparse.ArgumentParser(prog="scripts/testbed.sh ports", description=__doc__).parse_args()
    try:
        if not os.environ.get("TESTBED_NAMESPACE"):
            raise SetupError("the machine's range of ports must stay")
        Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"{PORTS[0]} {PORTS[-1]}")
        # Otherwise the second proxy would search through what the first one has left in TIME_WAIT.
        Path("/proc/sys/net/ipv4/tcp_max_tw_buckets").write_text("0")
        print(f"CPU time of a connect, with {len(PORTS)} local ports on Linux {os.uname().release}\n")
        print("| ports in use | " + " | ".join(f"{100 * mark:.0f} %" for mark in MARKS) + " |\n|---|---|---|")
        early, late = measure("tidegate", "127.0.0.21")
        _, haproxy = measure("HAProxy", "127.0.0.22")
    except (SetupError, OSError, AssertionError) as error:
        print(f"no result: {error}")
        return 2
    print(f"\n{late / early:.2f} times the first figure (at most {GROWTH_MAX})")
    print(f"{late / haproxy:.2f} of HAProxy's (at most {SHARE_OF_HAPROXY_MAX})")
    return int(late > GROWTH_MAX * early or late > SHARE_OF_HAPROXY_MAX * haproxy)


if __name__ == "__main__":
    sys.exit(main())
