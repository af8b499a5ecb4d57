"""A network namespace beyond a link with a delay and a bandwidth.

Not every kernel has netem. So the link is two tun devices, and a process that carries the packets between them: this module, run as a
program. The far namespace ends with that process. The link loses nothing, and only the senders' windows limit its queue.
"""

import collections
import contextlib
import ctypes
import fcntl
import math
import os
import select
import socket
import struct
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from ..process import SETUP_TIMEOUT_S, Process, SetupError, run, until

# Python has os.unshare and os.setns only from 3.12 on.
CLONE_NEWNET = 0x40000000
# From linux/if_tun.h.
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
# With jumbo frames, Python carries 25 MB/s in a tenth of a core.
MTU = 9000
# More than a window holds, so the device drops nothing while this process waits for a CPU.
DEVICE_QUEUE_PACKETS = 20000
# Packets that are due within this time leave together, which saves most wake-ups.
TICK_S = 0.001
READY = "the link is up"


class Link:
    """`near` is its address in the namespace of this process, `far` the one beyond it."""

    def __init__(self, number: int, round_trip_s: float, bytes_per_second: float, folder: Path) -> None:
        self.near, self.far = f"10.71.{number}.1", f"10.71.{number}.2"
        self._device = f"link{number}"
        arguments = [self._device, self.near, self.far, str(round_trip_s / 2), str(bytes_per_second)]
        self.process = Process(folder / f"link-{number}.log", sys.executable, "-u", "-m", __name__, *arguments)

    async def ready(self) -> None:
        await until(lambda: READY in self.process.output() or self.process.exit_code is not None, SETUP_TIMEOUT_S)
        if READY not in self.process.output():
            raise SetupError(f"no link: {self.process.output()}")

    async def route_to_loopback(self, address: str) -> None:
        """Lets the far end reach an address on the loopback of this namespace."""
        beyond = ("nsenter", f"--net=/proc/{self.process.pid}/ns/net")
        allow = ("sysctl", "--write", f"net.ipv4.conf.{self._device}.route_localnet=1")
        await run(*allow)
        await run(*beyond, *allow)
        await run(*beyond, "ip", "route", "add", address, "via", self.near)

    def far_socket(self) -> socket.socket:
        """Returns a TCP socket beyond the link. A socket stays in the namespace of the thread that has made it."""

        def make() -> socket.socket:
            with open(f"/proc/{self.process.pid}/ns/net") as namespace:
                _call_libc("setns", namespace.fileno(), CLONE_NEWNET)
            return socket.socket()

        with ThreadPoolExecutor(1) as thread:
            return thread.submit(make).result()


class _Lane:
    """One direction of the link."""

    def __init__(self, source: int, sink: int, delay_s: float, bytes_per_second: float) -> None:
        self.source, self._sink = source, sink
        self._delay_s, self._bytes_per_second = delay_s, bytes_per_second
        self._busy_until = 0.0
        # Each packet, after the time of its arrival at the other end.
        self._under_way: collections.deque[tuple[float, bytes]] = collections.deque()

    @property
    def next_arrival(self) -> float:
        return self._under_way[0][0] if self._under_way else math.inf

    def carry(self) -> None:
        now = time.monotonic()
        while self.next_arrival <= now:
            os.write(self._sink, self._under_way.popleft()[1])
        with contextlib.suppress(BlockingIOError):
            while packet := os.read(self.source, MTU):
                self._busy_until = max(self._busy_until, time.monotonic()) + len(packet) / self._bytes_per_second
                self._under_way.append((self._busy_until + self._delay_s, packet))


def _open_end(name: str, own: str, peer: str) -> int:
    """Makes a tun device in the present namespace, and returns its descriptor."""
    device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    commands = f"address add {own} peer {peer} dev {name}\nlink set {name} mtu {MTU} txqueuelen {DEVICE_QUEUE_PACKETS} up\n"
    subprocess.run(["ip", "-batch", "-"], input=commands, text=True, check=True)
    # CUBIC and BBR take a pause of the machine for a full link, and then need many seconds to recover. Reno only reacts to loss.
    Path("/proc/sys/net/ipv4/tcp_congestion_control").write_text("reno")
    return device


def _call_libc(function: str, *arguments: int) -> None:
    if getattr(ctypes.CDLL(None, use_errno=True), function)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), f"{function}: {os.strerror(ctypes.get_errno())}")


def _forward(name: str, near: str, far: str, delay_s: float, bytes_per_second: float) -> None:
    near_end = _open_end(name, near, far)
    _call_libc("unshare", CLONE_NEWNET)
    far_end = _open_end(name, far, near)
    lanes = [_Lane(near_end, far_end, delay_s, bytes_per_second), _Lane(far_end, near_end, delay_s, bytes_per_second)]
    print(READY)
    while True:
        for lane in lanes:
            lane.carry()
        wait_s = min(lane.next_arrival for lane in lanes) - time.monotonic()
        select.select([lane.source for lane in lanes], [], [], None if wait_s == math.inf else max(wait_s, TICK_S))


if __name__ == "__main__":
    _forward(*sys.argv[1:4], *map(float, sys.argv[4:]))
