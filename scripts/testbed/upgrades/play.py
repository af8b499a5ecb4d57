"""Carries out the steps of a script on both tiers."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from ..certificates import Authority
from ..instance import Json
from .brokers import ADDRESSES, SPARE, Brokers
from .devices import address_of, name_of
from .script import BROKERS, DEVICES, Action, Script, Step
from .twin import Settings, Twin

ALL_DEVICES = set(range(DEVICES))
# A job ends when it has ordered its last close, which may take this long.
LAST_CLOSE_S = 2.0


class Pair:
    def __init__(self, script: Script, folder: Path) -> None:
        self.brokers = Brokers()
        self.twins: list[Twin] = []
        # The pools, brokers and rules that reloads have removed.
        self.removed: set[str] = set()
        self._script, self._folder = script, folder
        self._settings, self._authority = Settings(), Authority(folder, "ca")
        # The arguments of the commands that are in force.
        self._set: set[tuple[str, ...]] = set()
        self._revoked: set[int] = set()
        self._denied: set[str] = set()

    async def start(self) -> None:
        await self._authority.create()
        await self._authority.issue("tier", ["subjectAltName=DNS:tier"])
        for device in range(DEVICES):
            await self._authority.issue(name_of(device))
        for broker in range(SPARE + 1):
            await self.brokers.start(broker)
        self.twins += [Twin(number, self._script, self._settings, self._authority, self._folder) for number in range(2)]
        await asyncio.gather(*(twin.start(index) for twin in self.twins for index in range(self._script.instances)))

    async def answers(self) -> list[Json]:
        answers = await asyncio.gather(*(twin.answers() for twin in self.twins))
        return [own | {"brokers": self.brokers.seen(number)} for number, own in enumerate(answers)]

    async def play(self, step: Step) -> None:
        for twin in self.twins:
            twin.commands = []
        name, broker = name_of(step.device), ADDRESSES[step.broker]
        match step.action:
            case Action.CONNECT:
                await self._both(lambda twin: twin.devices.connect(ALL_DEVICES))
            case Action.TALK:
                await self._both(lambda twin: twin.devices.talk())
            case Action.LEAVE | Action.VANISH:
                await self._both(lambda twin: twin.devices.leave(step.device, says_so=step.action == Action.LEAVE))
            case Action.KICK:
                await self._command(step, "kick", name)
            case Action.KICK_RANGE:
                await self._command(step, "kick", f"127.1.0.{step.device // 4 * 2}/31")
            case Action.KICK_BROKER:
                await self._command(step, "kick", broker)
            case Action.BAN_ADDRESS:
                await self._toggle(step, "ban", "unban", address_of(step.device % 3))
            case Action.BAN_NAME:
                await self._toggle(step, "ban", "unban", "--cn" if step.device % 2 else "--id", name_of(step.device % 6))
            case Action.DRAIN:
                await self._toggle(step, "drain", "undrain", broker)
            case Action.EMPTY:
                self._set.add((broker,))
                await self._command(step, "empty", broker, "--timeout", "10s")
            case Action.CRASH_BROKER:
                await self._crash_or_start_broker(step.broker)
            case Action.STOP | Action.CRASH:
                end = signal.SIGTERM if step.action == Action.STOP else signal.SIGKILL
                await self._both(lambda twin: twin.restart(step.instance, end))
            case Action.UPGRADE:
                await self.twins[1].start(step.instance)
            case _:
                await self._reload(step)

    async def _reload(self, step: Step) -> None:
        settings = self._settings
        match step.action:
            case Action.REVOKE:
                for device in {step.device, (step.device + 5) % DEVICES} - self._revoked:
                    await self._authority.revoke(name_of(device))
                    self._revoked.add(device)
                settings.has_crl = True
            case Action.DENY:
                self._denied ^= {address_of(step.device % 3 + 3)}
                (self._folder / "denied.new").write_text("".join(f"{address}\n" for address in ["192.0.2.1", *self._denied]))
                (self._folder / "denied.new").rename(self._folder / "denied")
                settings.has_deny_file = True
            case Action.ROUTE:
                self.removed.add(f"client_id={settings.routed}")
                settings.has_spare_pool, settings.routed = True, f"device-?{step.device % 10}"
            case Action.REMOVE_POOL:
                self.removed |= {f"client_id={settings.routed}", ADDRESSES[SPARE], 'pool="spare"'}
                settings.has_spare_pool, settings.routed = False, None
            case Action.REMOVE_BROKER:
                self.removed.add(ADDRESSES[step.broker])
                settings.brokers = set(range(BROKERS)) - ({step.broker} if len(settings.brokers) == BROKERS else set())
            case Action.RENAME_LISTENER:
                self.removed.add(f'listener="tls-{settings.listener_number}",rule')
                settings.listener_number += 1
        await self._both(Twin.reload)

    async def apply_rules(self, step: Step) -> None:
        """The job of `level --rules` goes on only if the clients that it has closed come back."""

        async def level(twin: Twin) -> None:
            before = twin.devices.connected
            command = asyncio.ensure_future(twin.command(step.instance, "level", "--rules"))
            busy_at = time.monotonic()
            while time.monotonic() < busy_at + LAST_CLOSE_S:
                await asyncio.sleep(0.1)
                jobs = (await twin.instances[0].get("closing?tier"))["jobs"]
                if not command.done() or any(job["cause"] == "rules" for job in jobs):
                    busy_at = time.monotonic()
                closed = before - twin.devices.connected
                before -= closed
                await twin.devices.connect(closed)

        # Otherwise some cannot, and chance decides who is closed before the job pauses.
        if not self._denied and not self._script.limits_addresses and all(map(self.brokers.is_running, range(BROKERS))):
            await self._both(level)

    async def _crash_or_start_broker(self, broker: int) -> None:
        if stopped := [each for each in range(BROKERS) if not self.brokers.is_running(each)]:
            await self.brokers.start(stopped[0])
        else:
            self.brokers.crash(broker)

    async def _toggle(self, step: Step, sets: str, lifts: str, *arguments: str) -> None:
        self._set ^= {arguments}
        await self._command(step, sets if arguments in self._set else lifts, *arguments)

    async def _command(self, step: Step, *words: str) -> None:
        await self._both(lambda twin: twin.command(step.instance, *words))

    async def _both(self, action: Callable[[Twin], Awaitable[None]]) -> None:
        await asyncio.gather(*map(action, self.twins))
