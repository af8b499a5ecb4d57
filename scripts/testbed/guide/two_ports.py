"""The lab of the reference's recipes: the guide's tier, before brokers that have two ports, with a listener and devices for each port.

With one port, a command for HOST:1883 and one for HOST do the same, which hides a recipe that mixes them up.
"""

import asyncio
import contextlib
import itertools
import json
import re
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path
from typing import TypeVar

from ..broker import Broker
from ..instance import Json
from ..process import run, until
from ..stream import Stream, Target
from ..subscribers import Subscribers
from .lab import INSTANCES
from .recipe import Recipe
from .shell import PageError, Shell

PORTS = (1883, 1884)
DEVICES = 36
# Only ends a run that has failed. The longest waits, for a fallback's return and for a drain's expiry, take about a minute.
PATIENCE_S = 120.0

Value = TypeVar("Value")


class EachInstance:
    """Stands for the `Target` of one device, which tries the instances in turn."""

    def __init__(self, number: int) -> None:
        self._port = PORTS[number % len(PORTS)]
        self._hosts = itertools.islice(itertools.cycle(INSTANCES.values()), number, None)

    async def open(self) -> Stream:
        return await Target(next(self._hosts), self._port).open()


class TwoPortLab:
    def __init__(self, folder: Path, shell: Shell) -> None:
        self.folder = folder
        self.shell = shell
        self.devices = Subscribers("meter", [EachInstance(number) for number in range(DEVICES)])
        self._cleanup = contextlib.ExitStack()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator["TwoPortLab"]:
        await run("ip", "address", "add", "10.0.0.1/16", "dev", "lo")
        with self._cleanup:
            async with self.devices.running():
                yield self

    async def start_cluster(self, hosts: Sequence[str]) -> Broker:
        cluster = Broker(hosts, self.folder, [f"listener {PORTS[1]} {host}" for host in hosts])
        self._cleanup.callback(cluster.kill)
        await cluster.start()
        return cluster

    async def start_tier(self, tables: str | None = None) -> None:
        """Starts the tier of the guide's EMQX page, and connects the devices. `tables` replace its listeners and its pool."""
        init, *start = Recipe.read("guide/5-emqx.md", "Write the files for EMQX").prompted()
        await self.type(init)
        self.configure(tables or "[pools." + self._file("lb-1").read_text().partition("[pools.")[2])
        await self.type(*start)
        await self.until_ready()
        await self.devices.join(DEVICES)
        await self.until_settled()

    def configure(self, tables: str) -> None:
        """Writes an example into each file, once for each port. If the example is only a pool, it gets a listener."""
        pools = re.findall(r"(?m)^\[pools\.(\w+)\]", tables)
        if "[[listeners]]" not in tables:
            tables = f'[[listeners]]\nbind = "0.0.0.0:1883"\npool = "{pools[0]}"\n{tables}'
        second = re.sub(rf'\b({"|".join(pools)})(?=["\]])', r"\1-second", tables).replace(f":{PORTS[0]}", f":{PORTS[1]}")
        for name, host in INSTANCES.items():
            head = self._file(name).read_text().partition("[[listeners]]")[0]
            self._file(name).write_text(head + f"{tables}\n{second}".replace("0.0.0.0", host))

    async def type(self, *commands: str) -> None:
        for command in commands:
            await self.shell.output_of(command)

    async def query(self, command: str) -> Json:
        return json.loads(await self.shell.output_of(f"tidegate {command} --json"))

    async def ask_all(self, resource: str) -> list[Json]:
        """Returns each instance's answer for a resource of the API."""
        curl = 'sed "s/^/Authorization: Bearer /" tier/admin.token | curl -fsS --noproxy "*" -w "\\n" -H @-'
        return [json.loads(await self.shell.output_of(f"{curl} http://{host}:9090/api/v1/{resource}")) for host in INSTANCES.values()]

    async def clients(self) -> Counter[str]:
        """Counts the clients of each broker, by its address with the port."""
        return Counter(client["endpoint"] for client in (await self.query("clients"))["clients"])

    async def states(self) -> set[tuple[str, str]]:
        """Returns the brokers' addresses, with each state that an instance gives them."""
        pools = [pool for answer in await self.ask_all("pools") for pool in answer["pools"]]
        return {(broker["address"], broker["state"]) for pool in pools for broker in pool["endpoints"]}

    async def until_ready(self) -> None:
        await expect(
            "the tier has formed", lambda: self.ask_all("status"), lambda all_: all(each["members"] == len(INSTANCES) for each in all_)
        )
        await expect("all brokers are up", self.states, lambda states: {state for _, state in states} == {"up"})

    async def until_on(self, hosts: Sequence[str]) -> None:
        """Waits until all devices are connected, and to none but these brokers."""
        await expect(
            f"all devices are on {hosts}", self.clients, lambda clients: sum(clients[each] for each in addresses(hosts)) == DEVICES
        )
        await self.until_settled()

    async def until_settled(self) -> None:
        """A reader takes longer between two commands than a job takes to end, and the instances to exchange their counts."""

        async def counts() -> list[Counter[str]]:
            brokers = [[each for pool in answer["pools"] for each in pool["endpoints"]] for answer in await self.ask_all("pools")]
            return [await self.clients(), *(Counter({each["address"]: each["cluster_connections"] for each in view}) for view in brokers)]

        await self._until_none("closing", "jobs")
        await expect(
            "the instances count all devices", counts, lambda views: all(view == views[0] for view in views) and views[0].total() == DEVICES
        )

    async def check_the_end(self, broker: str) -> None:
        """Nothing is left to clean up, and a message that is published at this broker reaches all devices."""

        async def missed() -> int:
            message = self.devices.publish()
            await until(lambda: self.devices.missed(message) == 0, 1)
            return self.devices.missed(message)

        await self.until_settled()
        for resource in ("drains", "bans", "problems"):
            await self._until_none(resource, resource)
        await self.until_ready()
        await self.devices.attach_application(Target(broker))
        await expect("no device misses a message", missed, lambda count: count == 0)

    async def _until_none(self, resource: str, field: str) -> None:
        await expect(f"no {field} are left", lambda: self.ask_all(resource), lambda answers: not any(each[field] for each in answers))

    def _file(self, instance: str) -> Path:
        return self.folder / "tier" / f"{instance}.toml"


def addresses(hosts: Sequence[str]) -> list[str]:
    return [f"{host}:{port}" for host in hosts for port in PORTS]


async def expect(what: str, read: Callable[[], Awaitable[Value]], condition: Callable[[Value], bool]) -> None:
    """Reads a value until it meets the condition. The reading may fail meanwhile, as it does while an instance starts."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        try:
            if condition(value := await read()):
                return
            seen = str(value)
        except PageError as error:
            seen = str(error)
        if time.monotonic() > deadline:
            raise PageError(f"it is not true that {what}: {seen}")
        await asyncio.sleep(0.5)
