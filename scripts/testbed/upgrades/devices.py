"""The clients of one tier. They only connect when the script says so."""

import asyncio
from collections import Counter

from ..certificates import Authority
from ..connection import Connection
from ..mqtt import Connect, Message, Version
from ..stream import Target, Transport
from .script import DEVICES


def name_of(device: int) -> str:
    """Returns the client id, which is also the common name."""
    return f"device-{device:02}"


def address_of(device: int) -> str:
    """Two devices of one instance share each address."""
    return f"127.1.0.{device % (DEVICES // 2) + 1}"


class Devices:
    def __init__(self, tier: int, hosts: list[str], authority: Authority) -> None:
        self._tier = tier
        self._targets = [
            Target(hosts[device % len(hosts)], source=address_of(device))
            if device % 5 == 4
            else Target(
                hosts[device % len(hosts)], Transport.TLS.value, authority.client(name_of(device)), "tier", source=address_of(device)
            )
            for device in range(DEVICES)
        ]
        self._open: dict[int, tuple[Connection, asyncio.Task[None]]] = {}
        self._ends: Counter[str] = Counter()

    def seen(self) -> dict[str, object]:
        return {"connected": sorted(self._open), "ends": dict(self._ends)}

    @property
    def connected(self) -> set[int]:
        return set(self._open)

    async def connect(self, devices: set[int]) -> None:
        """Tries once for each of them that is not connected."""
        for device in sorted(devices - self.connected):
            name = name_of(device)
            will = Message(f"gone/{name}", b"gone") if device % 7 else None
            version = Version.V5 if device % 3 == 0 else Version.V3_1_1
            fields = Connect(name, version, keeps_session=device % 4 < 2, will=will, password=str(self._tier), user="user")
            try:
                connection = await Connection.open(await self._targets[device].open(), fields)
            except OSError:
                self._ends[f"{name} refused"] += 1
            else:
                self._open[device] = (connection, asyncio.create_task(self._read(device, connection)))

    async def talk(self) -> None:
        for device, (connection, reading) in list(self._open.items()):
            acknowledged = asyncio.get_running_loop().create_future()
            connection.publish(Message("data", bytes(100 * device), qos=1), lambda: acknowledged.set_result(None))
            await asyncio.wait([acknowledged, reading], return_when=asyncio.FIRST_COMPLETED)

    async def leave(self, device: int, says_so: bool) -> None:
        if device in self._open:
            connection, reading = self._open[device]
            if says_so:
                connection.disconnect()
            else:
                connection.close()
            await reading

    async def _read(self, device: int, connection: Connection) -> None:
        async for _ in connection.messages():
            pass
        connection.close()
        del self._open[device]
        self._ends[f"{name_of(device)} closed"] += 1
