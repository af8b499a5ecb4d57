"""A forwarder of MQTT connections that can lose messages and cut its connections, and mosquittos that are bridged through it."""

import asyncio
import contextlib
import random

from ..broker import Broker
from ..connection import read_packet
from ..mqtt import PacketType, packet
from ..stream import Stream
from .bed import Bed

PROBE_TOPIC = "tidegate/probe"


class Link:
    """Listens at port 1883 of one host, and forwards to that of another."""

    def __init__(self, host: str, towards: str) -> None:
        self.host, self._towards = host, towards
        # The share of the routing probe's messages that is lost, and of all others.
        self.probe_loss = self.loss = 0.0
        self.lost = 0
        self._streams: set[Stream] = set()

    async def start(self, bed: Bed) -> "Link":
        bed.cleanup.callback((await asyncio.start_server(self._serve, self.host, 1883)).close)
        return self

    @property
    def connections(self) -> int:
        return len(self._streams) // 2

    def cut(self) -> None:
        for stream in self._streams:
            stream.close()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        near, far = Stream(reader, writer), Stream(*await asyncio.open_connection(self._towards, 1883))
        self._streams |= {near, far}
        await asyncio.gather(self._forward(near, far), self._forward(far, near))
        self._streams -= {near, far}

    async def _forward(self, source: Stream, sink: Stream) -> None:
        with contextlib.closing(sink), contextlib.suppress(OSError):
            while True:
                kind, flags, body = await read_packet(source)
                loss = max(self.loss, self.probe_loss if PROBE_TOPIC.encode() in body else 0)
                if kind == PacketType.PUBLISH and random.random() < loss:
                    self.lost += 1
                else:
                    sink.write(packet(kind, flags, body))


async def bridged(bed: Bed, host: str, hub: str, direction: str = "both", settings: tuple[str, ...] = ()) -> tuple[Broker, Link]:
    """Starts a mosquitto with a bridge to a hub. All brokers of one hub are like a cluster."""
    link = await Link(host.replace("127.0.0.", "127.0.1."), hub).start(bed)
    bridge = (
        f"connection bridge-{host}",
        f"address {link.host}:1883",
        f"topic # {direction} 0",
        "notifications false",
        "cleansession true",
    )
    return await bed.mosquitto(host, settings=settings + bridge), link
