"""Plays rounds of seeded faults, two at a time, against a tier with clients. Checks the invariants after each, and for leaks at the end.

By default, tidegate holds no will, and keeps the clients of an old process and of a broker that is down. --holds reverses all three.
"""

import argparse
import asyncio
import collections
import contextlib
import dataclasses
import logging
import random
import sys
import time
from pathlib import Path

from . import invariants, resources, rude
from .faults import FAULT_LOG, Faults, Occupied
from .generator import generate_device
from .guarantees import BROKER_CLOCK_S, Judge
from .ledger import log_time
from .process import LagMeter, SetupError
from .runs import run_all
from .script import Layout
from .site import Site
from .tidegate import Tidegate

HOLD_S = 5
FAULTS_S = 20.0
FAULTS_AT_ONCE = 2
# The sum of the timeouts for unfinished, dead and half-closed connections, and more.
REST_WITHIN_S = 50.0
# More would cost CPU and find nothing else.
TALKERS = 10
RUDE_EVERY_S = 0.25


class Nemesis:
    def __init__(self, site: Site[Tidegate], seed: int, options: argparse.Namespace) -> None:
        self._site, self._seed, self._options = site, seed, options
        self._faults, self._lag = Faults(site), LagMeter()
        self._played: collections.Counter[str] = collections.Counter()
        self._violations = 0
        self._has_held = False
        self._devices = random.Random(f"{seed} devices")

    async def run(self) -> bool:
        # The first clients and faults cause allocations that stay, so the first reading follows them.
        await self._round(0)
        before = await self._resources_without_clients()
        end, number = time.monotonic() + self._options.seconds, 1
        while time.monotonic() < end:
            await self._round(number)
            number += 1
        after = await self._resources_without_clients()
        for instance, (first, last) in enumerate(zip(before, after, strict=True)):
            print(f"tidegate {instance}: from {first} to {last}")
            if last.exceed(first):
                self._report([f"tidegate {instance} leaks"])
        self._report(self._site.tier.logged_errors())
        if self._has_held and not self._options.holds:
            self._report(["a will was held although holds are off"])
        print("faults: " + ", ".join(f"{name} {count}" for name, count in sorted(self._played.items())))
        print(f"seed {self._seed}: {number} rounds, {self._violations} violations")
        if self._options.holds and not (self._has_held or self._violations or self._options.only):
            raise SetupError("no will was held")
        return self._violations == 0

    async def _round(self, number: int) -> None:
        site = self._site
        self._add_clients()
        await site.all_connected()
        began = time.monotonic()
        async with asyncio.TaskGroup() as group:
            for lane in range(FAULTS_AT_ONCE):
                group.create_task(self._cause_faults(random.Random(f"{self._seed} {number} {lane}"), began + FAULTS_S))
            rng = random.Random(f"{self._seed} {number} rude")
            while time.monotonic() < began + FAULTS_S / 2:
                group.create_task(self._visit_rudely(random.Random(rng.random())))
                await asyncio.sleep(RUDE_EVERY_S)
        healed = time.monotonic()
        await site.tier.reload()
        await self._rest()
        rest_s = time.monotonic() - healed
        # `_rest` has reported an instance that does not answer.
        with contextlib.suppress(OSError):
            self._has_held |= await site.tier.ended_holds() > 0
        judge = Judge(site.ledger, {client.id: client.kind for client in site.clients}, site.tier.hold_s or 0, self._lag.longest_s)
        self._report([*self._faults.violations, *invariants.harm(site, judge, self._faults.periods, began)])
        closed = sum(each.is_dropped and (each.ended_at or 0) > began for each in site.ledger.attempts)
        print(
            f"{log_time(time.monotonic())} round {number}: {closed} closed, {sum(will.at > began for will in site.ledger.wills)} wills, "
            f"{len(site.ledger.deliveries)} messages, at rest after {rest_s:.0f} s; "
            f"tidegate 0 has {resources.read(site.tier.processes[0][0].pid).rss_kib} KiB"
        )
        self._faults.violations.clear()
        site.ledger.forget_deliveries()

    def _add_clients(self) -> None:
        """Replaces those that are gone."""
        site = self._site
        present = [client for client in site.clients if not client.has_left]
        for _ in range(self._options.clients - len(present)):
            kind = generate_device(self._devices, HOLD_S)
            # A broker would close the clients of a stalled instance for a short keep-alive, whatever that instance does.
            kind = dataclasses.replace(kind, keep_alive_s=kind.keep_alive_s and max(15, kind.keep_alive_s), retry_s=0.5)
            if sum(client.kind.talks for client in present) >= TALKERS:
                kind = dataclasses.replace(kind, talks=False, shares=False, qos=1)
            present.append(site.add_client(kind, 0, after_s=self._devices.uniform(0, 2)))
        for client in present:
            client.is_talking, client.instance = client.kind.talks, self._devices.randrange(len(site.tier.hosts))

    async def _cause_faults(self, rng: random.Random, end: float) -> None:
        while time.monotonic() < end:
            await asyncio.sleep(rng.uniform(0, 1.5))
            name = rng.choice(self._options.only or Faults.KINDS)
            try:
                # With a generator of its own, so that timing within a fault does not change the faults after it.
                await getattr(self._faults, name)(random.Random(rng.random()))
                self._played[name] += 1
            except Occupied:
                pass

    async def _visit_rudely(self, rng: random.Random) -> None:
        if violation := await rude.visit(rng.choice(self._site.tier.hosts), rng):
            self._report([violation])

    async def _rest(self) -> None:
        """Waits until the site is at rest, and has been for so long that delayed wills have arrived."""
        site = self._site
        deadline, calm_since = time.monotonic() + REST_WITHIN_S, time.monotonic()
        for client in site.clients:
            client.is_talking = False
        while time.monotonic() < calm_since + HOLD_S + BROKER_CLOCK_S + 1:
            await asyncio.sleep(1)
            if unrest := await invariants.unrest(site):
                calm_since = time.monotonic()
                if calm_since > deadline:
                    self._report([f"not at rest after {REST_WITHIN_S:.0f} s: {line}" for line in unrest])
                    return

    async def _resources_without_clients(self) -> list[resources.Resources]:
        self._site.tier.has_extra_listener = False
        await self._site.tier.reload()
        for client in self._site.clients:
            if client.broker is not None:
                client.leave(is_orderly=True)
        await self._rest()
        return await asyncio.gather(*(resources.read_at_rest(processes[-1].pid) for processes in self._site.tier.processes.values()))

    def _report(self, violations: list[str]) -> None:
        self._violations += len(violations)
        for violation in violations:
            print(f"VIOLATION: {violation}")


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh soak", description=__doc__)
    parser.add_argument("seconds", type=int, nargs="?", default=3600, help="after the first round (default: 3600)")
    parser.add_argument("--seed", type=int, default=1, help="chooses the tier, the clients and the faults (default: 1)")
    parser.add_argument("--clients", type=int, default=100, help="default: 100")
    parser.add_argument("--only", action="append", choices=Faults.KINDS, help="cause this fault; can be repeated (default: all)")
    parser.add_argument("--holds", action="store_true", help='set goodbye.hold, handover_drain and on_down = "close"')
    options = parser.parse_args()

    async def run(seed: int, folder: Path) -> bool:
        layout = Layout(random.Random(seed).randint(3, 4), (1, 1, 1), has_spare=True, hold_s=0)
        if options.holds:
            layout = dataclasses.replace(layout, hold_s=HOLD_S, closes_on_down=True, drains_old_process=True)
        print(f"seed {seed}: {layout}; logs are in {folder}")
        FAULT_LOG.addHandler(logging.FileHandler(folder / "faults.log"))
        FAULT_LOG.setLevel(logging.INFO)
        site = Site(0, Tidegate, layout, folder)
        site.tier.workers = 2
        try:
            async with site.running():
                return await Nemesis(site, seed, options).run()
        finally:
            (folder / "clients.log").write_text(str(site.ledger))

    return run_all(run, [options.seed], jobs=1, timeout_s=options.seconds + 600, replay=lambda _: " ".join(["soak", *sys.argv[1:]]))


if __name__ == "__main__":
    sys.exit(main())
