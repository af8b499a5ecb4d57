"""The faults of the nemesis. Each one begins, lasts for some seconds, and is healed before its method returns.

To add one, write a method and list it in `Faults.KINDS`. Instance 0 keeps its first process, so that a slow leak shows there.
"""

import asyncio
import contextlib
import enum
import logging
import math
import random
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from dataclasses import dataclass

from . import firewall
from .generator import TARGETS
from .ledger import log_time
from .process import SetupError
from .site import Site
from .tidegate import Tidegate
from .tier import MAIN_POOL, SPARE_POOL

FAULT_LOG = logging.getLogger("faults")


class Effect(enum.Enum):
    """What a fault may do to clients without being a violation. Each of them may close connections."""

    CLOSES = enum.auto()
    INSTANCE_KILLED = enum.auto()
    INSTANCE_CUT_OFF = enum.auto()
    BROKER_KILLED = enum.auto()
    # Nothing reaches the broker, not even the end of a connection.
    BROKER_SILENT = enum.auto()


@dataclass
class Period:
    """The time of an effect, on the monotonic clock."""

    effect: Effect
    # The instance or the broker.
    victim: int | None
    begin: float
    end: float = math.inf


def silent_since(periods: Sequence[Period], broker: int, at: float) -> float:
    """Returns when the silence that a broker has at this time began. Faults that overlap are one silence. `periods` is by beginning."""
    for period in reversed(periods):
        if (period.effect, period.victim) == (Effect.BROKER_SILENT, broker) and period.begin <= at <= period.end:
            at = period.begin
    return at


class Occupied(Exception):
    """Another fault has all that this one could use."""


class Faults:
    KINDS = (
        *("restart", "kill", "stall", "upgrade", "broken_upgrade", "partition"),
        *("kill_broker", "stall_broker", "cut_broker", "cut_pool", "fallback", "lose_packets", "lose_clients"),
        *("empty", "drain", "level", "kick", "ban", "rules", "rename", "settings", "certificate"),
    )

    def __init__(self, site: Site[Tidegate]) -> None:
        self.periods: list[Period] = []
        self.violations: list[str] = []
        self._cuts: list[Period] = []
        self._site, self._tier = site, site.tier
        self._occupied: set[tuple[str, int]] = set()

    async def restart(self, rng: random.Random) -> None:
        async with self._instance(rng, "restarts", first=1) as instance, self._effect(Effect.CLOSES):
            processes = list(self._tier.processes[instance])
            await self._tier.stop(instance)
            self.violations += [f"tidegate {instance} has stopped with {each.exit_code}" for each in processes if each.exit_code]
            await self._tier.start(instance)

    async def kill(self, rng: random.Random) -> None:
        async with self._instance(rng, "is killed", first=1) as instance:
            async with self._effect(Effect.INSTANCE_KILLED, instance):
                self._site.kill_instance(instance)
            await asyncio.sleep(rng.uniform(0, 3))
            await self._tier.start(instance)

    async def stall(self, rng: random.Random) -> None:
        async with self._instance(rng, "stalls") as instance:
            process = self._tier.processes[instance][-1]
            process.send_signal(signal.SIGSTOP)
            await asyncio.sleep(rng.choice((0.3, 2, 7)))
            process.send_signal(signal.SIGCONT)

    async def upgrade(self, rng: random.Random) -> None:
        async with self._instance(rng, "is upgraded", first=1) as instance, self._effect(Effect.CLOSES):
            await self._tier.upgrade(instance)
            old = self._tier.processes[instance][0]
            if rng.random() < 0.3:
                old.send_signal(signal.SIGTERM)
            elif not self._tier.drains_old_process:
                # Other faults and orders meet the old process meanwhile.
                await asyncio.sleep(rng.uniform(2, 10))
                old.send_signal(signal.SIGTERM)
            await old.ended()
            self._tier.processes[instance].remove(old)
            if old.exit_code:
                self.violations.append(f"the old process of tidegate {instance} has ended with {old.exit_code}")

    async def broken_upgrade(self, rng: random.Random) -> None:
        async with self._instance(rng, "is upgraded, and its old process is killed", first=1) as instance, self._effect(Effect.CLOSES):
            await self._tier.upgrade(instance)
            await asyncio.sleep(rng.uniform(0, 2))
            async with self._effect(Effect.INSTANCE_KILLED, instance):
                self._tier.processes[instance].pop(0).kill()

    async def partition(self, rng: random.Random) -> None:
        async with self._instance(rng, "is cut off from the tier") as instance, self._effect(Effect.INSTANCE_CUT_OFF, instance):
            host = self._tier.hosts[instance]
            others = [other for other in self._tier.hosts if other != host]
            outward, inward = firewall.cut_gossip([host], others), firewall.cut_gossip(others, [host])
            async with firewall.filtering(*rng.choice(([outward], [inward], [outward, inward]))):
                await asyncio.sleep(rng.uniform(1, 6))

    async def kill_broker(self, rng: random.Random) -> None:
        async with self._broker(rng, "is killed") as broker, self._effect(Effect.BROKER_KILLED, broker):
            self._site.kill_broker(broker)
            await asyncio.sleep(rng.uniform(0, 4))
            await self._site.start_broker(broker)

    async def stall_broker(self, rng: random.Random) -> None:
        async with self._broker(rng, "stalls") as broker, self._effect(Effect.BROKER_SILENT, broker):
            seconds = rng.choice((0.4, 2, 6))
            self._site.brokers[broker].stall(seconds)
            await asyncio.sleep(seconds + 0.1)

    async def cut_broker(self, rng: random.Random) -> None:
        async with self._broker(rng, "is cut off") as broker:
            await self._cut_off([broker], rng.uniform(1, 6))

    async def cut_pool(self, rng: random.Random) -> None:
        """With `on_down = "close"`, the connected clients are closed, so they all go to the spare pool and have to be brought back."""
        async with self._occupy(rng, "pool", [0], "is cut off"):
            await self._cut_off(self._main_brokers(), rng.uniform(3, 7))

    async def fallback(self, rng: random.Random) -> None:
        async with self._occupy(rng, "pool", [0], "accepts no connection"), self._effect(Effect.CLOSES):
            async with firewall.filtering(firewall.refuse_connections([self._tier.endpoints[each].host for each in self._main_brokers()])):
                await asyncio.sleep(rng.uniform(2, 6))
            await asyncio.sleep(3)

    async def lose_packets(self, rng: random.Random) -> None:
        rules = firewall.lose_packets("tcp", 2), firewall.lose_packets("udp", rng.choice((2, 10)))
        async with self._occupy(rng, "network", [0], "loses packets"), firewall.filtering(*rules):
            await asyncio.sleep(rng.uniform(2, 8))

    async def empty(self, rng: random.Random) -> None:
        async with self._broker(rng, "is emptied") as broker, self._operator(rng) as command, self._effect(Effect.CLOSES):
            address = self._tier.endpoints[broker].address
            await command("empty", address, "--force", "--rate", rng.choice(("5", "100")), "--timeout", rng.choice(("1s", "8s")))
            await command("undrain", address)

    async def drain(self, rng: random.Random) -> None:
        async with self._broker(rng, "is drained") as broker, self._operator(rng) as command:
            await command("drain", self._tier.endpoints[broker].address, "--force")
            await asyncio.sleep(rng.uniform(1, 4))
            await command("undrain", self._tier.endpoints[broker].address)

    async def level(self, rng: random.Random) -> None:
        async with self._operator(rng) as command, self._effect(Effect.CLOSES):
            await command("level", self._tier.pools[0])

    async def kick(self, rng: random.Random) -> None:
        async with self._operator(rng) as command, self._effect(Effect.CLOSES):
            await command("kick", TARGETS, "--rate", rng.choice(("20", "500")))

    async def ban(self, rng: random.Random) -> None:
        async with self._occupy(rng, "range", [0], "is banned"), self._operator(rng) as command, self._effect(Effect.CLOSES):
            await command("ban", TARGETS)
            await asyncio.sleep(rng.uniform(0.5, 6))
            await command("unban", TARGETS)

    async def rules(self, rng: random.Random) -> None:
        async with self._occupy(rng, "rule", [0], "comes and goes"), self._operator(rng) as command, self._effect(Effect.CLOSES):
            for addresses in (TARGETS, None):
                self._tier.range_on_spare = addresses
                self._reload()
                await asyncio.sleep(1)
                await command("level", "--rules", self._tier.pools[0], "--rate", "100")
                await asyncio.sleep(rng.uniform(0, 3))

    async def rename(self, rng: random.Random) -> None:
        # An order names its pool, so one that is in force meanwhile could not be lifted.
        async with self._occupy(rng, "broker", self._main_brokers(), "get another pool", takes_all=True), self._effect(Effect.CLOSES):
            self._tier.rename_main_pool("renamed" if self._tier.pools[0] == MAIN_POOL else MAIN_POOL)
            self._reload()

    async def settings(self, rng: random.Random) -> None:
        _log("the weights and the listeners change")
        for endpoint in self._tier.endpoints:
            endpoint.weight = rng.randint(1, 3)
        self._tier.has_extra_listener = not self._tier.has_extra_listener
        self._reload()

    async def certificate(self, rng: random.Random) -> None:
        async with self._occupy(rng, "certificate", [0], "is renewed"):
            await self._tier.renew_certificate()

    async def lose_clients(self, rng: random.Random) -> None:
        connected = [client for client in self._site.clients if client.broker is not None]
        for client in rng.sample(connected, min(3, len(connected))):
            _log(f"client {client.id} dies")
            client.leave(is_orderly=False)

    async def _cut_off(self, brokers: Sequence[int], seconds: float) -> None:
        """Returns when each connection has sent again. TCP doubles its pauses, so that takes as long as the brokers have been silent."""
        cuts = {broker: Period(Effect.BROKER_SILENT, broker, time.monotonic()) for broker in brokers}
        self.periods += cuts.values()
        self._cuts += cuts.values()
        async with firewall.filtering(*(rule for each in brokers for rule in firewall.cut_broker(self._tier.endpoints[each].host))):
            await asyncio.sleep(seconds)
        now = time.monotonic()
        for broker, cut in cuts.items():
            cut.end = now + (now - silent_since(self._cuts, broker, now)) + 0.5
        await asyncio.sleep(max(cut.end for cut in cuts.values()) - now)

    def _main_brokers(self) -> list[int]:
        return [broker for broker, endpoint in enumerate(self._tier.endpoints) if endpoint.pool != SPARE_POOL]

    def _reload(self) -> None:
        """By signal, which also reaches a process that stalls. One that is starting may keep the former file until the round ends."""
        for instance in self._tier.running:
            self._tier.write_config(instance)
            self._tier.processes[instance][0].send_signal(signal.SIGHUP)

    def _instance(self, rng: random.Random, what: str, first: int = 0) -> contextlib.AbstractAsyncContextManager[int]:
        return self._occupy(rng, "instance", range(first, len(self._tier.hosts)), what)

    def _broker(self, rng: random.Random, what: str) -> contextlib.AbstractAsyncContextManager[int]:
        return self._occupy(rng, "broker", self._main_brokers(), what)

    @contextlib.asynccontextmanager
    async def _operator(self, rng: random.Random) -> AsyncIterator[Callable[..., Awaitable[None]]]:
        """Yields a function that runs commands on a healthy instance. They may refuse or give up, because others are not."""
        async with self._instance(rng, "takes commands") as instance:

            async def command(*arguments: str) -> None:
                _log(f"tidegate {' '.join(arguments)}")
                try:
                    await self._tier.command(*arguments, instance=instance)
                except SetupError as error:
                    _log(f"failed: {error}".replace("\n", " "))

            yield command

    @contextlib.asynccontextmanager
    async def _occupy(self, rng: random.Random, noun: str, among: Sequence[int], what: str, takes_all: bool = False) -> AsyncIterator[int]:
        """Keeps other faults off a victim."""
        free = [each for each in rng.sample(among, len(among)) if (noun, each) not in self._occupied]
        if len(free) < (len(among) if takes_all else 1):
            raise Occupied
        victims = {(noun, each) for each in (free if takes_all else free[:1])}
        self._occupied |= victims
        name = f"all {noun}s" if takes_all else f"{noun} {free[0]}" if len(among) > 1 else f"the {noun}"
        _log(f"{name} {what}")
        try:
            yield free[0]
        finally:
            self._occupied -= victims
            _log(f"over: {name} {what}")

    @contextlib.asynccontextmanager
    async def _effect(self, effect: Effect, victim: int | None = None) -> AsyncIterator[None]:
        self.periods.append(period := Period(effect, victim, time.monotonic()))
        yield
        period.end = time.monotonic()


def _log(what: str) -> None:
    FAULT_LOG.info("%s %s", log_time(time.monotonic()), what)
