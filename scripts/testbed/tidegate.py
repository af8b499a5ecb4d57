"""A tier of the binary in TIDEGATE, operated by its commands."""

import base64
import json
import os
import re
from collections.abc import Callable, Sequence
from pathlib import Path

from .instance import ADMIN_PORT, GOSSIP_PORT, Instance, Json
from .process import until_ready
from .script import Zones
from .stream import Transport
from .tier import SPARE_POOL, Endpoint, Tier

GOSSIP_KEY = base64.b64encode(os.urandom(32)).decode()

# With `Layout.hold_s`, these replace the defaults. They only shorten the time until a connection is closed.
BRISK_DRAIN = '[drain]\ndelay = "200ms"\ngrace = "1s"\n'
BRISK_LISTENER = 'preface_timeout = "5s"\nhalf_closed_timeout = "5s"\n'
BRISK_TLS = ', handshake_timeout = "5s"'
BRISK_POOL = 'health = { interval = "500ms" }\noutlier = { ejection = "1s", ejection_max = "4s" }\n'
BRISK_FALLBACK = 'fallback_after = "500ms"\nfallback_return = "500ms"\nfallback_rate = 100\n'


class Tidegate(Tier):
    name = "tidegate"
    # Set it to start the next processes from another binary.
    binary: str | None = None
    # One, like the one thread of HAProxy: all instances share this machine.
    workers = 1
    # Adds a listener that no client uses, for a reload to open and to close.
    has_extra_listener = False

    def __init__(self, hosts: Sequence[str], endpoints: Sequence[Endpoint], folder: Path, hold_s: int | None) -> None:
        super().__init__(hosts, endpoints, folder, hold_s)
        self.instances = [Instance(self.name, host, self._file(index, "log").parent) for index, host in enumerate(hosts)]
        self.processes = {index: instance.processes for index, instance in enumerate(self.instances)}

    def log(self, instance: int) -> Path:
        return self.instances[instance].log

    async def start(self, instance: int) -> None:
        self._start_process(instance)
        await until_ready(f"tidegate {instance} is ready", self.instances[instance].is_ready)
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

    async def _reload(self, instance: int) -> None:
        self.write_config(instance)
        await self.command("reload", instance=instance)

    async def upgrade(self, instance: int) -> None:
        async def generation() -> int:
            return next(member["generation"] for member in (await self.get(instance, "members"))["members"] if member["self"])

        async def has_taken_over() -> bool:
            return await generation() != former and (await self.get(instance, "status"))["ready"]

        former = await generation()
        self._start_process(instance)
        await until_ready(f"a new process of tidegate {instance} has taken over", has_taken_over)

    async def empty(self, endpoint: int) -> None:
        self.endpoints[endpoint].is_drained = True
        await self.command("empty", self.endpoints[endpoint].address)

    async def kick(self, addresses: str) -> None:
        await self.command("kick", addresses)

    async def set_banned(self, addresses: str, is_banned: bool) -> None:
        await self.command("ban" if is_banned else "unban", addresses)

    async def level(self) -> None:
        await self.command("level", self.pools[0])

    async def apply_rules(self) -> None:
        await self.reload()
        await self.command("level", "--rules", self.pools[0])

    async def return_from_fallback(self) -> None:
        pass

    async def command(self, *arguments: str, instance: int | None = None) -> str:
        """Runs a command, by default against the first instance that is running. Returns its output."""
        return await self.instances[min(self.running) if instance is None else instance].command(*arguments)

    async def get(self, instance: int, resource: str) -> Json:
        return await self.instances[instance].get(resource)

    async def held_wills(self, instance: int) -> int:
        return await self.instances[instance].metric("held_wills")

    async def ended_holds(self) -> int:
        """Counts those of the latest process of each running instance."""
        return sum([await self.instances[instance].metric("held_wills_ended_total") for instance in self.running])

    def logged_errors(self) -> list[str]:
        """Returns the lines of all instances that no fault of their surroundings may cause."""
        return [
            f"tidegate {instance} logs: {line}"
            for instance in range(len(self.hosts))
            for line in self.log(instance).read_text(errors="replace").splitlines()
            if " ERROR " in line or "panicked" in line or re.search('reason="?internal', line)
        ]

    async def until_all(self, what: str, resource: str, condition: Callable[[Json], bool]) -> None:
        """Waits until a resource of the API meets the condition on each running instance."""
        for instance in sorted(self.running):

            async def holds() -> bool:
                return condition(await self.get(instance, resource))

            await until_ready(f"tidegate {instance}: {what}", holds)

    async def until_endpoint(self, endpoint: int, field: str, value: object) -> None:
        address = self.endpoints[endpoint].address

        def has_value(pool: Json) -> bool:
            return any(view["address"] == address and view[field] == value for view in pool["endpoints"])

        await self.until_all(f"{field} of {address} is {value}", f"pools/{self.endpoints[endpoint].pool}", has_value)

    def write_config(self, instance: int) -> str:
        host, is_brisk = self.hosts[instance], self.hold_s is not None
        text = f"""\
[admin]
bind = "{host}:{ADMIN_PORT}"
[cluster]
bind = "{host}:{GOSSIP_PORT}"
seeds = {json.dumps([f"{seed}:{GOSSIP_PORT}" for seed in self.hosts])}
keys_file = "gossip.keys"
[instance]
name = "lb-{instance}"
workers = {self.workers}
"""
        if is_brisk:
            text += 'handover = "handover.sock"\n'
            if self.drains_old_process:
                text += 'handover_drain = "1s"\n'
            text += BRISK_DRAIN
        if self.hold_s:
            text += f'[goodbye]\nhold = "{self.hold_s}s"\n'
        text += "".join(self._listener(host, transport) for transport in (Transport if is_brisk else [Transport.TCP]))
        if self.has_extra_listener:
            text += f'[[listeners]]\nbind = "{host}:1999"\npool = "{self.pools[0]}"\n'
        text += "".join(map(self._pool, self.pools))
        return str(self.instances[instance].write_config(text))

    def _listener(self, host: str, transport: Transport) -> str:
        text = f'[[listeners]]\nbind = "{host}:{transport.value}"\npool = "{self.pools[0]}"\n'
        if self.hold_s is not None:
            text += BRISK_LISTENER
        if transport.is_websocket:
            text += 'protocol = "mqtt-ws"\n'
        if transport.has_tls:
            timeout = "" if self.hold_s is None else BRISK_TLS
            text += f'tls = {{ cert = "{self.certificate}", key = "{self.certificate}"{timeout} }}\n'
        if self.range_on_spare:
            text += f'rules = [{{ address = "{self.range_on_spare}", pool = "{SPARE_POOL}" }}]\n'
        return text

    def _pool(self, name: str) -> str:
        endpoints = ", ".join(f'{{ address = "{each.address}", weight = {each.weight} }}' for each in self.endpoints if each.pool == name)
        text = f"[pools.{name}]\nendpoints = [{endpoints}]\n"
        if self.hold_s is not None:
            text += BRISK_POOL
        if self.closes_on_down:
            text += 'on_down = "close"\non_down_grace = "500ms"\n'
        if name != self.pools[-1]:
            text += f'fallback = "{self.pools[-1]}"\n{BRISK_FALLBACK}'
        if self.zones:
            text += self._zones(name, self.zones)
        return text

    def _zones(self, pool: str, zones: Zones) -> str:
        networks: dict[int, list[str]] = {}
        hosts = [*self.hosts, *(endpoint.host for endpoint in self.endpoints)]
        for host, zone in zip(hosts, zones.instances + zones.brokers, strict=True):
            networks.setdefault(zone, []).append(f"{host}/32")
        table = ", ".join(f"zone-{zone} = {json.dumps(addresses)}" for zone, addresses in networks.items())
        return f'[pools.{pool}.zones]\nnetworks = {{ {table} }}\nabove = "{zones.above_percent}%"\n'

    def _start_process(self, instance: int) -> None:
        keys = self._file(instance, "gossip.keys")
        if not keys.exists():
            keys.touch(mode=0o600)
            keys.write_text(GOSSIP_KEY + "\n")
        self.write_config(instance)
        self.instances[instance].spawn(self.binary)
