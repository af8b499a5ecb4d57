"""A tier of the binary in TIDEGATE, with default settings, operated by its commands."""

import asyncio
import base64
import json
import os
from collections.abc import Callable
from typing import Any

from .connection import MQTT_PORT
from .process import run, until_ready
from .tier import Tier

ADMIN_PORT, GOSSIP_PORT = 9090, 7946
GOSSIP_KEY = base64.b64encode(os.urandom(32)).decode()

Json = dict[str, Any]


class Tidegate(Tier):
    name = "tidegate"

    async def start(self, instance: int) -> None:
        self._spawn(instance, os.environ["TIDEGATE"], "run", "-c", self._write_config(instance))

        async def is_ready() -> bool:
            return (await self._get(instance, "/readyz"))[0] == 200

        await until_ready(f"tidegate {instance} is ready", is_ready)
        self.running.add(instance)

    async def formed(self) -> None:
        await self.until_all("the members know each other", "status", lambda status: status["members"] == len(self.running))

    async def set_drained(self, endpoint: int, is_drained: bool) -> None:
        self.endpoints[endpoint].is_drained = is_drained
        await self.command("drain" if is_drained else "undrain", self.endpoints[endpoint].address)
        await self.until_endpoint(endpoint, "drain", is_drained)

    async def set_weight(self, endpoint: int, weight: int) -> None:
        self.endpoints[endpoint].weight = weight
        await self.command("weight", self.endpoints[endpoint].address, str(weight))
        await self.until_endpoint(endpoint, "weight", weight)

    async def reload(self) -> None:
        for instance in sorted(self.running):
            self._write_config(instance)
            await self.command("reload", instance=instance)

    async def command(self, *arguments: str, instance: int | None = None) -> str:
        """Runs a command, by default against the first instance that is running. Returns its output."""
        host = self.hosts[min(self.running) if instance is None else instance]
        return await run(os.environ["TIDEGATE"], "--admin", f"http://{host}:{ADMIN_PORT}", *arguments)

    async def until_all(self, what: str, resource: str, condition: Callable[[Json], bool]) -> None:
        """Waits until a resource of the API meets the condition on each running instance."""
        for instance in sorted(self.running):

            async def holds() -> bool:
                status, body = await self._get(instance, f"/api/v1/{resource}")
                return status == 200 and condition(json.loads(body))

            await until_ready(f"tidegate {instance}: {what}", holds)

    async def until_endpoint(self, endpoint: int, field: str, value: object) -> None:
        address = self.endpoints[endpoint].address

        def has_value(pool: Json) -> bool:
            return any(view["address"] == address and view[field] == value for view in pool["endpoints"])

        await self.until_all(f"{field} of {address} is {value}", "pools/brokers", has_value)

    async def _get(self, instance: int, path: str) -> tuple[int, bytes]:
        reader, writer = await asyncio.open_connection(self.hosts[instance], ADMIN_PORT)
        try:
            writer.write(f"GET {path} HTTP/1.0\r\nHost: {self.hosts[instance]}\r\n\r\n".encode())
            head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        finally:
            writer.close()
        if not head:
            raise ConnectionError("no response")
        return int(head.split()[1]), body

    def _write_config(self, instance: int) -> str:
        host = self.hosts[instance]
        keys = self._file(instance, "gossip.keys")
        keys.touch(mode=0o600)
        keys.write_text(GOSSIP_KEY + "\n")
        endpoints = ", ".join(f'{{ address = "{endpoint.address}", weight = {endpoint.weight} }}' for endpoint in self.endpoints)
        config = self._file(instance, "tidegate.toml")
        # One worker, like the one thread of HAProxy: all instances share this machine.
        config.write_text(f"""\
[instance]
name = "lb-{instance}"
workers = 1

[admin]
bind = "{host}:{ADMIN_PORT}"

[cluster]
bind = "{host}:{GOSSIP_PORT}"
seeds = {json.dumps([f"{seed}:{GOSSIP_PORT}" for seed in self.hosts])}
keys_file = "gossip.keys"

[[listeners]]
bind = "{host}:{MQTT_PORT}"

[pools.brokers]
endpoints = [{endpoints}]
""")
        return str(config)
