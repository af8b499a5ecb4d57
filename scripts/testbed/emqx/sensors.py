"""Clients whose connections depend on their order: sensors that do not wait for a CONNACK, and devices that give up without a FIN."""

import asyncio
import contextlib
import itertools
import uuid
from collections.abc import Sequence

from .. import mqtt
from ..connection import Connection
from ..mqtt import Connect, Message, PacketType, Version
from ..stream import Stream, Target
from .nodes import APPLICATION_PORT, PASSWORD, USER

SENSORS, DEVICES = 6, 8
PERIOD_S = 1
PATIENCE_S = 4
# A broker has sent all retained messages when none has come for so long.
QUIET_S = 2
ACCEPTED = mqtt.connack(Version.V3_1_1)


class HastyFleet:
    """Each connection goes to the next balancer. Each value is retained under a topic of its own, so no subscriber can miss it."""

    def __init__(self, hosts: Sequence[str], port: int) -> None:
        self._name = uuid.uuid4().hex[:12]
        self._targets = [Target(host, port) for host in hosts]
        self._open: list[Stream] = []
        self.values = 0
        self.connected = 0
        self.thrown_out = 0
        self._sensors = [asyncio.create_task(self._measure(number)) for number in range(SENSORS)]
        self._devices = [asyncio.create_task(self._stay(number)) for number in range(DEVICES)]

    def stop_sensors(self) -> None:
        for task in self._sensors:
            task.cancel()

    def stop(self) -> None:
        for task in self._sensors + self._devices:
            task.cancel()
        for stream in self._open:
            stream.close()

    async def count_delivered(self, node_host: str) -> int:
        connection = await Connection.open(await Target(node_host, APPLICATION_PORT).open(), Connect(f"counter-{self._name}"))
        topics = set()
        with contextlib.closing(connection), contextlib.suppress(TimeoutError):
            connection.subscribe(f"reports/{self._name}/#", 0)
            messages = aiter(connection.messages())
            while True:
                topics.add((await asyncio.wait_for(anext(messages), QUIET_S)).topic)
        return len(topics)

    def _connect(self, role: str, number: int) -> bytes:
        return mqtt.connect(Connect(f"{self._name}-{role}-{number}", user=USER, password=PASSWORD))

    async def _measure(self, number: int) -> None:
        await asyncio.sleep(number * PERIOD_S / SENSORS)
        for value, target in enumerate(itertools.cycle(self._targets)):
            self.values += 1
            message = Message(f"reports/{self._name}/{number}/{value}", b"21.5", retain=True)
            packets = mqtt.publish(Version.V3_1_1, message, 0) + mqtt.packet(PacketType.DISCONNECT, 0, b"")
            with contextlib.suppress(OSError):
                stream = await target.open()
                stream.write(self._connect("sensor", number) + packets)
                stream.close()
            await asyncio.sleep(PERIOD_S)

    async def _stay(self, number: int) -> None:
        for target in itertools.cycle(self._targets):
            await asyncio.sleep(PERIOD_S * (number + 1) / DEVICES)
            # A timeout is an OSError, too. The socket then stays open.
            with contextlib.suppress(OSError):
                self._open.append(stream := await target.open())
                stream.write(self._connect("device", number))
                if await asyncio.wait_for(stream.read(len(ACCEPTED)), PATIENCE_S) != ACCEPTED:
                    continue
                self.connected += 1
                with contextlib.suppress(OSError):
                    await stream.read(1)
                self.connected -= 1
                self.thrown_out += 1
