"""Compares the latency of other clients at two tiers: one instance holds many wills, and its twin has as many idle connections.

The two are probed in turn, a millisecond apart, so that a busy machine affects both. Fails if a 99th percentile is 10 % higher.
"""

import argparse
import asyncio
import collections
import gc
import itertools
import random
import socket
import statistics
import sys
import time
from collections.abc import Callable
from pathlib import Path

from . import mqtt
from .generator import TARGETS
from .mqtt import Connect, Message, Version
from .process import SetupError, until_ready
from .runs import run_all
from .script import Layout
from .site import Site
from .stream import Transport
from .tidegate import Tidegate

RATIO_MAX = 1.1
# The longest that tidegate accepts.
HOLD_S = 600
# Held connections are pinged, so the idle ones have to be, too. With this keep-alive, neither needs it within a run.
KEEP_ALIVE_S = 1200
SAMPLES_PER_ROUND = 500
PAUSE_S = 0.001
CONNACK_BYTES = 4


class Prober:
    """Uses blocking sockets, because an event loop would add more latency than the balancer."""

    def __init__(self, site: Site[Tidegate]) -> None:
        self._hosts, self._numbers = site.tier.hosts, itertools.count()
        self._echo = _connect(self._hosts[0], Connect("echo"))
        self._echo.sendall(mqtt.subscribe(Version.V3_1_1, "echo", 0, 1))
        self._echo.recv(5, socket.MSG_WAITALL)
        # Each returns the time of one sample in seconds.
        self.probes: dict[str, Callable[[], float]] = {
            "message": self._message,
            "CONNACK": lambda: self._connack(self._hosts[0]),
            "CONNACK at another member": lambda: self._connack(self._hosts[1]),
        }

    def _message(self) -> float:
        packet = mqtt.publish(Version.V3_1_1, Message("echo", bytes(64)), 0)
        began = time.perf_counter()
        self._echo.sendall(packet)
        if self._echo.recv(len(packet)) != packet:
            raise SetupError("a message has not come back")
        return time.perf_counter() - began

    def _connack(self, host: str) -> float:
        """Of a new client with a retained will, which has the most to look up among the holds."""
        fields = _device(f"new-{next(self._numbers)}", retain=True)
        began = time.perf_counter()
        with _connect(host, fields) as connection:
            seconds = time.perf_counter() - began
            connection.sendall(mqtt.DISCONNECT)
        return seconds


def _device(client_id: str, retain: bool) -> Connect:
    return Connect(client_id, keep_alive_s=KEEP_ALIVE_S, will=Message(f"state/{client_id}", b"offline", retain=retain))


def _connect(host: str, fields: Connect, source: str = "") -> socket.socket:
    connection = socket.create_connection((host, Transport.TCP.value), timeout=30, source_address=(source, 0) if source else None)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(mqtt.connect(fields))
    if connection.recv(CONNACK_BYTES) != b"\x20\x02\x00\x00":
        raise SetupError(f"{host} has refused {fields.client_id}")
    return connection


def _fill(site: Site[Tidegate], count: int) -> list[socket.socket]:
    network = TARGETS.rpartition(".")[0]
    return [_connect(site.tier.hosts[0], _device(f"d{index}", retain=True), f"{network}.{1 + index % 250}") for index in range(count)]


async def _hold(site: Site[Tidegate], connections: list[socket.socket]) -> None:
    await site.tier.command("kick", TARGETS, "--rate", "2000")
    for connection in connections:
        connection.recv(1)
        connection.close()

    async def are_all_held() -> bool:
        return await site.tier.held_wills(0) == len(connections)

    await until_ready(f"{len(connections)} wills are held", are_all_held)


def _p99_ms(samples: list[float]) -> float:
    return 1000 * statistics.quantiles(samples, n=100)[-1]


async def measure(options: argparse.Namespace, folder: Path) -> bool:
    layout = Layout(2, (1, 1), hold_s=HOLD_S)
    sites = holding, _ = Site(0, Tidegate, layout, folder), Site(1, Tidegate, layout, folder)
    async with sites[0].running(), sites[1].running():
        connections = [_fill(site, options.wills) for site in sites]
        if not options.control:
            await _hold(holding, connections[0])
        # Until the last closes have been logged.
        await asyncio.sleep(3)
        probers, rng = [Prober(site) for site in sites], random.Random(0)
        # By probe: for each round, the samples of both sites.
        rounds: dict[str, list[tuple[list[float], list[float]]]] = collections.defaultdict(list)
        gc.disable()
        for _, probe in itertools.product(range(options.rounds), probers[0].probes):
            rounds[probe].append(samples := ([], []))
            for _ in range(SAMPLES_PER_ROUND):
                for side in rng.sample((0, 1), 2):
                    await asyncio.sleep(PAUSE_S)
                    samples[side].append(probers[side].probes[probe]())
        if (held := await holding.tier.held_wills(0)) != (0 if options.control else options.wills):
            raise SetupError(f"{held} wills are held at the end")
    print(f"{held} held wills | {options.wills} idle connections; {options.rounds} rounds of {SAMPLES_PER_ROUND} samples")
    ratios = [_report(probe, samples) for probe, samples in rounds.items()]
    return max(ratios) <= RATIO_MAX


def _report(probe: str, rounds: list[tuple[list[float], list[float]]]) -> float:
    """Prints a line, and returns the ratio of the 99th percentiles over all rounds."""
    held, idle = ([sample for samples in rounds for sample in samples[side]] for side in (0, 1))
    ratio = _p99_ms(held) / _p99_ms(idle)
    quartiles = statistics.quantiles([_p99_ms(samples[0]) / _p99_ms(samples[1]) for samples in rounds], n=4)
    print(
        f"{probe}: median {1000 * statistics.median(held):.3f} | {1000 * statistics.median(idle):.3f} ms, "
        f"p99 {_p99_ms(held):.3f} | {_p99_ms(idle):.3f} ms, ratio {ratio:.2f} "
        f"(quartiles of the rounds: {' '.join(f'{each:.2f}' for each in quartiles)}): {'ok' if ratio <= RATIO_MAX else 'FAILED'}"
    )
    return ratio


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh held-wills", description=__doc__)
    parser.add_argument("--wills", type=int, default=9000, help="default: 9000")
    parser.add_argument("--rounds", type=int, default=20, choices=range(2, 41), metavar="2-40", help="default: 20")
    parser.add_argument("--control", action="store_true", help="show the noise: both instances have idle connections")
    options = parser.parse_args()
    return run_all(lambda _, folder: measure(options, folder), ["held wills"], jobs=1, timeout_s=HOLD_S + 120)


if __name__ == "__main__":
    sys.exit(main())
