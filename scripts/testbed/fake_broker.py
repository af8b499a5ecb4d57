"""A broker with the faults that mosquitto cannot be given. It runs in this process, and forwards no messages."""

import asyncio
import time
from dataclasses import dataclass, field

from . import mqtt
from .connection import read_packet
from .mqtt import PacketType, Version
from .proxy_header import ProxyHeader, read_header
from .stream import Stream, Transport

# The return code of MQTT 3.x that stands for each refusal.
SERVER_UNAVAILABLE = 3


@dataclass
class FakeBroker:
    """A change of a field applies to the connections that follow."""

    host: str
    # As a broker at its limit of connections does.
    closes_at_once: bool = False
    # The reason code of its CONNACKs.
    refusal: int = 0
    connack_delay_s: float = 0.0
    # Handles only so many CONNECTs a second, one after the other.
    connects_per_second: float | None = None
    expects_proxy_header: bool = False
    # As brokers do that do not know this command of a PROXY header.
    closes_on_local: bool = False

    accepted: int = field(default=0, init=False)
    headers: list[ProxyHeader] = field(default_factory=list, init=False)
    # What it has received that breaks a specification.
    errors: list[str] = field(default_factory=list, init=False)
    _busy_until: float = field(default=0.0, init=False)

    async def start(self) -> asyncio.Server:
        return await asyncio.start_server(self._accept, self.host, Transport.TCP.value, backlog=1024)

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            if not self.closes_at_once:
                await self._serve(Stream(reader, writer))
        except ValueError as error:
            self.errors.append(str(error))
        except (OSError, asyncio.CancelledError):
            # Python 3.11 logs a handler that ends by its cancellation as an error.
            pass
        finally:
            writer.close()

    async def _serve(self, stream: Stream) -> None:
        if self.expects_proxy_header:
            self.headers.append(await read_header(stream))
            if self.closes_on_local and self.headers[-1].command == "LOCAL":
                return
        kind, _, body = await read_packet(stream)
        if kind != PacketType.CONNECT:
            raise ValueError(f"the first packet has type {kind}")
        version = mqtt.connect_version(body)
        await self._take_time()
        if self.refusal:
            stream.write(mqtt.connack(version, self.refusal if version == Version.V5 else SERVER_UNAVAILABLE))
            return
        stream.write(mqtt.connack(version))
        self.accepted += 1
        while kind != PacketType.DISCONNECT:
            kind, _, body = await read_packet(stream)
            if kind == PacketType.PINGREQ:
                stream.write(mqtt.PINGRESP)
            elif kind == PacketType.SUBSCRIBE:
                stream.write(mqtt.suback(version, int.from_bytes(body[:2])))

    async def _take_time(self) -> None:
        if self.connects_per_second:
            self._busy_until = max(self._busy_until, time.monotonic()) + 1 / self.connects_per_second
            await asyncio.sleep(self._busy_until - time.monotonic())
        await asyncio.sleep(self.connack_delay_s)
