"""One of the two tiers, with its devices: what it is told, and all that it answers."""

import asyncio
import json
import signal
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..certificates import Authority
from ..instance import ADMIN_PORT, GOSSIP_PORT, Instance, Json
from ..process import call, until_ready
from ..stream import Transport
from ..tidegate import GOSSIP_KEY
from .brokers import ADDRESSES, SPARE
from .devices import Devices, name_of
from .script import BROKERS, DEVICES, Script

RESOURCES = ["status", "pools", "members", "listeners", "config", "bans", "drains", "closing?tier", "problems", "clients"]


@dataclass
class Settings:
    """What reloads change. Both tiers share it."""

    brokers: set[int] = field(default_factory=lambda: set(range(BROKERS)))
    has_spare_pool: bool = True
    # The pattern of the client ids that go to that pool.
    routed: str | None = "device-1?"
    listener_number: int = 0
    has_crl: bool = False
    has_deny_file: bool = False


class Twin:
    def __init__(self, number: int, script: Script, settings: Settings, authority: Authority, folder: Path) -> None:
        self._script, self._settings, self._shared = script, settings, folder
        self._folder = folder / f"tier-{number}"
        self._network = f"127.0.{number + 1}."
        self.instances = []
        for index in range(script.instances):
            (self._folder / str(index)).mkdir(parents=True)
            self.instances.append(Instance(f"lb-{index}", f"{self._network}{index + 1}", self._folder / str(index)))
        self.devices = Devices(number, [instance.host for instance in self.instances], authority)
        # The exit codes and the output of the commands of the current step.
        self.commands: list[Json] = []
        self._log_starts = [0] * script.instances

    async def start(self, index: int) -> None:
        """Starts a process. If the instance runs, that is an upgrade."""
        instance = self.instances[index]
        instance.write_config(self._config(instance))
        process = instance.spawn()

        async def serves() -> bool:
            return '"started"' in process.output() and await instance.is_alive()

        await until_ready(f"{instance.name} serves", serves)

    async def restart(self, index: int, end: signal.Signals) -> None:
        instance = self.instances[index]
        instance.process.send_signal(end)
        while instance.processes:
            await instance.processes[-1].ended()
            instance.processes.pop()
        if end == signal.SIGKILL:
            # An old process logs the ends that a killed one cannot.
            self._log_starts[index] = instance.log.stat().st_size
        await self.start(index)

    async def command(self, index: int, *words: str) -> None:
        result = await call(*self.instances[index].command_line(*words, "--json"))
        # A command that waits also prints its progress.
        first = json.JSONDecoder().raw_decode(self._neutral(result.stdout))[0] if result.stdout else None
        self.commands.append({"name": " ".join([str(index), *words]), "exit code": result.returncode, "output": first})

    async def reload(self) -> None:
        for index, instance in enumerate(self.instances):
            instance.write_config(self._config(instance))
            await self.command(index, "reload")

    def kill(self) -> None:
        for instance in self.instances:
            instance.kill()

    async def answers(self) -> Json:
        of_instances = await asyncio.gather(*(self._answers(index) for index in range(len(self.instances))))
        whys = {name: await self._get(self.instances[0], f"clients/{name}") for name in map(name_of, range(DEVICES))}
        named = {instance.name: answers for instance, answers in zip(self.instances, of_instances, strict=True)}
        return {"commands": self.commands, "devices": self.devices.seen(), "why": whys, **named}

    async def _answers(self, index: int) -> Json:
        instance = self.instances[index]
        answers = {resource.partition("?")[0]: await self._get(instance, resource) for resource in RESOURCES}
        samples = self._neutral((await instance.request("/metrics"))[1].decode()).splitlines()
        answers["metrics"] = {name: float(value) for name, value in (line.rsplit(" ", 1) for line in samples if not line.startswith("#"))}
        lines = self._neutral(instance.log.read_bytes()[self._log_starts[index] :].decode()).split("\n")[:-1]
        entries = [json.loads(line) for line in lines]
        answers["access log"] = [entry for entry in entries if entry["message"] in ("connection closed", "connection joined")]
        answers["errors"] = [entry["message"] for entry in entries if entry["level"].lower() == "error"]
        return answers

    async def _get(self, instance: Instance, resource: str) -> Any:
        return json.loads(self._neutral((await instance.request(f"/api/v1/{resource}"))[1].decode()))

    def _neutral(self, text: str) -> str:
        """Replaces what names this tier."""
        return text.replace(self._network, "127.0.0.").replace(str(self._folder), "")

    def _config(self, instance: Instance) -> str:
        settings, shared = self._settings, self._shared
        text = f"""\
instance = {{ name = "{instance.name}", workers = 1, handover = "handover.sock" }}
admin = {{ bind = "{instance.host}:{ADMIN_PORT}" }}
log = {{ format = "json", access = "joins" }}
drain = {{ delay = "0s", grace = "0s", rate = 1000, timeout = "5s" }}
goodbye = {{ hold = "{self._script.hold_s}s" }}
"""
        if len(self.instances) > 1:
            keys = instance.config.with_name("gossip.keys")
            keys.touch(mode=0o600)
            keys.write_text(GOSSIP_KEY)
            seeds = json.dumps([f"{each.host}:{GOSSIP_PORT}" for each in self.instances])
            text += f'cluster = {{ bind = "{instance.host}:{GOSSIP_PORT}", seeds = {seeds}, keys_file = "gossip.keys" }}\n'
        for transport in (Transport.TCP, Transport.TLS):
            name = f"tls-{settings.listener_number}" if transport.has_tls else "tcp"
            text += f'[[listeners]]\nname = "{name}"\nbind = "{instance.host}:{transport.value}"\npool = "main"\n'
            if transport.has_tls:
                crl = f', crl = "{shared}/ca.crl"' if settings.has_crl else ""
                text += f'tls = {{ cert = "{shared}/tier.pem", key = "{shared}/tier.key", client_ca = "{shared}/ca.pem"{crl} }}\n'
            if settings.routed:
                text += f'rules = [{{ client_id = "{settings.routed}", pool = "spare" }}]\n'
            if settings.has_deny_file:
                text += f'deny_file = "{shared}/denied"\n'
            if self._script.limits_addresses:
                text += "max_connections_per_address = 1\n"
        pools = {"main": sorted(settings.brokers)} | ({"spare": [SPARE]} if settings.has_spare_pool else {})
        for name, brokers in pools.items():
            # With strict affinity, chance picks no broker.
            text += f"""\
[pools.{name}]
endpoints = {json.dumps([ADDRESSES[broker] for broker in brokers])}
affinity = "client-id"
affinity_strict = true
health = {{ interval = "500ms", timeout = "500ms" }}
"""
        return text
