#!/usr/bin/env python3
"""A fleet of devices that reconnect by themselves, and a listener for their wills.

Half of the clients use MQTT 3.1.1 and half 5.0, half of each have a will, and a third use TLS. Their sessions outlive the connection. A
client whose connection ends connects to the next instance after --back seconds. A direct connection to a broker sends each client QoS 1
messages, and counts the wills that are published.

It prints "ready" when all are connected, a line of JSON for each SIGUSR1, and a last one after SIGTERM:
  connected, disconnects (of all clients), most (disconnects of one client), wills, missing (messages), slow_ms (slowest CONNACK)
"""

import argparse
import asyncio
import json
import random
import signal
import ssl
import struct
import sys
import time
from dataclasses import dataclass, field

from mqtt import packet, read_packet, text

KEEP_ALIVE_S = 20


@dataclass
class Device:
    """One client with its session."""

    number: int
    has_will: bool
    is_five: bool
    has_tls: bool
    prefix: str
    stays_away: bool = False
    disconnects: int = -1
    received: set[int] = field(default_factory=set)
    slowest: float = 0.0
    reasons: list[int] = field(default_factory=list)

    @property
    def name(self) -> str:
        return f"{self.prefix}{self.number}"

    def connect(self) -> bytes:
        five = b"\x05\x11" + struct.pack(">I", 600) if self.is_five else b""
        flags = 0x04 if self.has_will else 0
        body = text(b"MQTT") + bytes([5 if self.is_five else 4, flags]) + struct.pack(">H", KEEP_ALIVE_S) + five
        body += text(self.name.encode())
        if self.has_will:
            body += (b"\0" if self.is_five else b"") + text(f"will/{self.name}".encode()) + text(b"offline")
        return packet(0x10, body)

    def subscribe(self) -> bytes:
        return packet(0x82, b"\0\1" + (b"\0" if self.is_five else b"") + text(f"to/{self.name}".encode()) + b"\1")

    def take(self, body: bytes) -> bytes:
        """Records a received message and returns its PUBACK."""
        topic = struct.unpack(">H", body[:2])[0] + 2
        payload = topic + 2
        if self.is_five:
            payload += 1 + body[payload]
        self.received.add(int(body[payload:]))
        return packet(0x40, body[topic : topic + 2])


class DeviceGroup:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.context = ssl.create_default_context(cafile=options.ca)
        self.context.check_hostname = False
        self.stopped = asyncio.Event()
        self.connected = 0
        self.sent = 0
        self.wills: list[tuple[float, str]] = []
        self.devices = [Device(number, number % 4 < 2, number % 2 == 0, number % 3 == 0, options.prefix) for number in range(options.count)]

    async def live(self, device: Device) -> None:
        turn = device.number
        back = self.options.back
        while not self.stopped.is_set():
            instances = self.options.instance
            host = instances[turn % len(instances)]
            turn += 1
            begin = time.monotonic()
            try:
                port, context = (8883, self.context) if device.has_tls else (1883, None)
                reader, writer = await asyncio.open_connection(host, port, ssl=context)
            except OSError:
                # Try the next instance, like a client that gets several addresses from DNS.
                await asyncio.sleep(0.1)
                continue
            pings = None
            try:
                writer.write(device.connect())
                first, body = await read_packet(reader)
                if first != 0x20 or body[1] != 0:
                    raise ConnectionError(f"refused: {body.hex()}")
                device.slowest = max(device.slowest, time.monotonic() - begin)
                device.disconnects += 1
                self.connected += 1
                writer.write(device.subscribe())
                pings = asyncio.ensure_future(ping(writer))
                while True:
                    first, body = await read_packet(reader)
                    if first >> 4 == 3:
                        writer.write(device.take(body))
                    elif first == 0xE0:
                        device.reasons.append(body[0] if body else 0)
            except (OSError, EOFError):
                pass
            finally:
                if pings:
                    pings.cancel()
                    self.connected -= 1
                writer.close()
            if device.stays_away:
                return
            await asyncio.sleep(random.uniform(*back))

    async def direct(self, device: Device, broker: str) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connects directly to a broker, bypassing tidegate."""
        reader, writer = await asyncio.open_connection(broker, 1883)
        writer.write(device.connect())
        await read_packet(reader)
        return reader, writer

    async def watch(self, broker: str) -> None:
        reader, writer = await self.direct(Device(0, False, False, False, "watcher"), broker)
        writer.write(packet(0x82, b"\0\1" + text(b"will/#") + b"\0"))
        pings = asyncio.ensure_future(ping(writer))
        while not pings.done():
            first, body = await read_packet(reader)
            if first >> 4 == 3:
                length = struct.unpack(">H", body[:2])[0]
                name = body[7 : 2 + length].decode()
                if name.startswith(self.options.prefix):
                    self.wills.append((time.monotonic(), name))

    async def publish(self) -> None:
        reader, writer = await self.direct(Device(0, False, False, False, "sender"), self.options.broker[0])

        async def discard() -> None:
            while await reader.read(65536):
                pass

        tasks = [asyncio.ensure_future(discard()), asyncio.ensure_future(ping(writer))]
        while not self.stopped.is_set() and tasks:
            self.sent += 1
            for device in self.devices:
                body = text(f"to/{device.name}".encode()) + struct.pack(">H", device.number % 65535 + 1) + str(self.sent).encode()
                writer.write(packet(0x32, body))
            await writer.drain()
            await asyncio.sleep(self.options.every)

    def report(self) -> dict[str, object]:
        devices = [device for device in self.devices if not device.stays_away]
        return {
            "connected": self.connected,
            "disconnects": sum(device.disconnects for device in devices),
            "most": max(device.disconnects for device in devices),
            "wills": len(self.wills),
            "missing": sum(self.sent - len(device.received) for device in devices),
            "slow_ms": round(max(device.slowest for device in devices) * 1000),
            "reasons": sorted({reason for device in devices for reason in device.reasons}),
        }

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGTERM, self.stopped.set)
        loop.add_signal_handler(signal.SIGUSR1, lambda: print(json.dumps(self.report()), flush=True))
        loop.add_signal_handler(signal.SIGUSR2, self.leave)
        tasks = [asyncio.ensure_future(self.watch(broker)) for broker in self.options.broker]
        for device in self.devices:
            tasks.append(asyncio.ensure_future(self.live(device)))
            await asyncio.sleep(self.options.pause)
        while self.connected < len(self.devices):
            await asyncio.sleep(0.05)
        tasks.append(asyncio.ensure_future(self.publish()))
        print("ready", flush=True)
        await self.stopped.wait()
        # Wait for the last messages to arrive.
        await asyncio.sleep(2)
        print(json.dumps(self.report()), flush=True)
        for task in tasks:
            task.cancel()

    def leave(self) -> None:
        """From now on, devices with a will stay away after their connection has ended."""
        for device in self.devices:
            device.stays_away = device.has_will


async def ping(writer: asyncio.StreamWriter) -> None:
    while not writer.is_closing():
        await asyncio.sleep(KEEP_ALIVE_S / 2)
        writer.write(b"\xc0\0")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--instance", nargs="+", required=True, help="addresses of the instances, with the ports 1883 and 8883")
    parser.add_argument(
        "--broker", nargs="+", required=True, help="a broker of each cluster, with the port 1883; the first sends the messages"
    )
    parser.add_argument("--ca", required=True)
    parser.add_argument("--count", type=int, default=100)
    parser.add_argument("--prefix", default="device")
    parser.add_argument("--back", type=float, nargs=2, default=(1.0, 10.0), help="seconds until a client connects again")
    parser.add_argument("--every", type=float, default=1.0, help="seconds between messages to a client")
    parser.add_argument("--pause", type=float, default=0.002, help="seconds between the first connects")
    options = parser.parse_args()
    try:
        asyncio.run(DeviceGroup(options).run())
    except asyncio.CancelledError:
        sys.exit(0)


if __name__ == "__main__":
    main()
