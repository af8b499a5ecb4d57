"""A firmware message for 9000 devices that do not read, at an instance with default settings in a cgroup with a memory limit.

With cgroup v1, the limit covers the process and its sockets, but not their buffers. `testbed.sh large firmware` has cgroup v2.
"""

import asyncio
import contextlib
import os
import resource
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from .. import mqtt
from ..mqtt import Connect, Message, Version
from .bed import LB, A, configure, eventually, start, until_up

pytestmark = [pytest.mark.full, pytest.mark.timed]

MIB = 1 << 20
DEVICES, IDLE_CLIENTS = 9000, 100
FIRMWARE = mqtt.publish(Version.V3_1_1, Message("firmware", bytes(MIB)), 0)
CONNACK, PINGREQ = mqtt.connack(Version.V3_1_1), b"\xc0\0"
# With Linux's default sizes, so many full sockets would reach `tcp_mem`, which slows down all TCP of the host. With smaller ones, more
# of the data waits in tidegate itself.
TCP_BUFFERS = {"tcp_rmem": "4096 65536 65536", "tcp_wmem": "4096 8192 8192"}
OWN_BUFFER_BYTES, SEGMENT_BYTES = 4096, 1400
CONFIG = f"""
log.access = "off"
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["{A}:1883"]
"""


class Cgroup:
    def __init__(self) -> None:
        root = Path("/sys/fs/cgroup")
        self._is_v1 = (root / "memory/memory.limit_in_bytes").exists()
        self.folder = (root / "memory" if self._is_v1 else root) / f"tidegate-test-{os.getpid()}"
        self.wrapper = ("sh", "-c", f'echo $$ >{self.folder}/cgroup.procs && exec "$@"', "sh")

    def limit(self, size: int) -> None:
        (self.folder / ("memory.limit_in_bytes" if self._is_v1 else "memory.max")).write_text(str(size))
        swap = self.folder / ("memory.memsw.limit_in_bytes" if self._is_v1 else "memory.swap.max")
        if swap.exists():
            swap.write_text(str(size if self._is_v1 else 0))

    def peak(self) -> int:
        return int((self.folder / ("memory.max_usage_in_bytes" if self._is_v1 else "memory.peak")).read_text())


@pytest.fixture
def cgroup(bed, has_namespace):
    if not has_namespace:
        pytest.skip("the sizes of TCP's buffers need a network namespace")
    for name, sizes in TCP_BUFFERS.items():
        Path("/proc/sys/net/ipv4", name).write_text(sizes)
    if resource.getrlimit(resource.RLIMIT_NOFILE)[0] < 2 * (DEVICES + IDLE_CLIENTS) + 1000:
        pytest.skip("the limit of open files is too low for so many clients")
    cgroup = Cgroup()
    try:
        cgroup.folder.mkdir()
    except OSError:
        pytest.skip("no right to make a cgroup")
    # Callbacks run in reverse, so the instance has ended by then.
    bed.cleanup.callback(cgroup.folder.rmdir)
    return cgroup


class Fleet:
    """Plays both ends of each connection: the device, and the broker."""

    def __init__(self, cleanup: contextlib.ExitStack) -> None:
        self._cleanup = cleanup
        self._listener = self._socket()
        self._listener.bind((A, 1883))
        self._listener.listen(1024)

    def join(self, client_id: str) -> tuple[socket.socket, socket.socket]:
        device, connect = self._socket(), mqtt.connect(Connect(client_id))
        device.connect((LB, 1883))
        device.sendall(connect)
        # A health check sends nothing.
        while (broker := self._listener.accept()[0]).recv(len(connect)) != connect:
            broker.close()
        self._cleanup.enter_context(broker).sendall(CONNACK)
        assert device.recv(len(CONNACK)) == CONNACK
        return device, broker

    def _socket(self) -> socket.socket:
        new = self._cleanup.enter_context(socket.socket())
        new.settimeout(30)
        new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        new.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, OWN_BUFFER_BYTES)
        new.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, OWN_BUFFER_BYTES)
        new.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, SEGMENT_BYTES)
        return new


def send_firmware(brokers: list[socket.socket]) -> Iterator[int]:
    """Sends each device what its connection takes, in rounds. Yields the number of bytes of each round."""
    unsent = {broker: memoryview(FIRMWARE) for broker in brokers}
    for broker in brokers:
        broker.setblocking(False)
    while True:
        total = 0
        for broker, rest in list(unsent.items()):
            try:
                sent = broker.send(rest)
            except BlockingIOError:
                continue
            except OSError:
                del unsent[broker]
                continue
            unsent[broker] = rest[sent:]
            total += sent
        yield total


async def play(bed, cgroup, limit: int) -> int:
    """Asserts that the instance and its idle clients survive. Returns how many devices it has closed."""
    cgroup.limit(limit)
    fleet, lb = Fleet(bed.cleanup), bed.instance()
    configure(lb, CONFIG)
    await start(lb, wrapper=cgroup.wrapper)
    await until_up(lb, 1)
    idle = [fleet.join(f"idle-{number}") for number in range(IDLE_CLIENTS)]
    devices = [fleet.join(f"device-{number}") for number in range(DEVICES)]

    quiet_rounds, held = 0, 0
    for sent in send_firmware([broker for _, broker in devices]):
        assert lb.process.exit_code is None, f"the instance was killed, with a peak of {cgroup.peak() // MIB} MiB"
        held = max(held, await lb.metric("buffers_held_bytes"))
        quiet_rounds = 0 if sent else quiet_rounds + 1
        if quiet_rounds == 10:
            break
        await asyncio.sleep(0 if sent else 0.5)

    closed = await lb.metric("connections_closed_total", reason="slow_consumer")
    print(f"\nlimit {limit // MIB} MiB, peak {cgroup.peak() // MIB} MiB, buffers {held // MIB} MiB, {closed} of {DEVICES} devices closed")
    for client, broker in idle:
        client.sendall(PINGREQ)
        assert broker.recv(len(PINGREQ)) == PINGREQ
    for ends in devices:
        for end in ends:
            end.close()
    await eventually(lambda: lb.metric("buffers_held_bytes"), lambda held: held == 0)
    await eventually(lambda: lb.metric("memory_used_bytes"), lambda used: used < 0.7 * limit)
    fleet.join("afterwards")
    return closed


async def test_firmware_that_does_not_fit_costs_downloads_but_not_the_instance(bed, cgroup):
    closed = await play(bed, cgroup, 160 * MIB)
    assert 0 < closed < DEVICES


async def test_firmware_that_fits_costs_no_download(bed, cgroup):
    assert await play(bed, cgroup, 4096 * MIB) == 0
