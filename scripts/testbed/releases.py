"""Upgrades a tier of three from the release in RELEASED to this one and back, by takeovers, while wills are held.

The brokers share no sessions. So a will that is not cancelled is published, wherever its client returns.
"""

import asyncio
import math
import os
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from .client import Client
from .process import SETUP_TIMEOUT_S, SetupError, until
from .runs import run_all
from .script import ClientKind, Layout
from .site import Site
from .stream import Transport
from .tidegate import Tidegate

INSTANCES = 3
HOLD_S = 10
# Time for a takeover while the clients are away.
AWAY_S = 5.0
# For each instance that a group returns to.
CLIENTS_EACH = 2
BEFORE, AFTER, OTHERS = "127.3.1.1", "127.3.2.1", "127.3.3.1"


@dataclass(frozen=True)
class Group:
    name: str
    kind: ClientKind


def _kind(source: str, away_s: float, transport: Transport = Transport.TCP) -> ClientKind:
    return ClientKind(has_will=True, retry_s=0.2, source=source, away_s=away_s, transport=transport)


HELD = Group("held at the takeover", _kind(BEFORE, AWAY_S))
GONE = Group("held at the takeover, and gone", _kind(BEFORE, math.inf))
LEFT_BEHIND = Group("with TLS, closed by the old process", _kind(OTHERS, 0.5, Transport.TLS))
TAKEN_OVER = Group("taken over, then kicked", _kind(AFTER, 1.5))
ACCEPTED = Group("accepted by the new process, then kicked", _kind(AFTER, 0.5))


async def _add(site: Site[Tidegate], instance: int, *groups: Group) -> dict[Group, list[Client]]:
    """Connects clients to an instance. They will return to all instances, whichever release those run."""
    clients = {group: [site.add_client(group.kind, instance) for _ in range(CLIENTS_EACH * INSTANCES)] for group in groups}
    await site.all_connected()
    for members in clients.values():
        for index, client in enumerate(members):
            client.instance = index % INSTANCES
    return clients


async def _take_over(site: Site[Tidegate], instance: int, is_from_released: bool) -> bool:
    tier = site.tier
    groups = await _add(site, instance, HELD, GONE, LEFT_BEHIND, TAKEN_OVER)
    await tier.kick(BEFORE)
    if not await until(lambda: all(client.broker is None for client in groups[HELD] + groups[GONE]), SETUP_TIMEOUT_S):
        raise SetupError("the kick has not closed all clients")
    old = tier.processes[instance][-1]
    await tier.upgrade(instance)
    if any(client.broker is not None for client in groups[HELD]):
        raise SetupError(f"the takeover took longer than the {AWAY_S} s for which the clients are away")
    await site.all_connected()
    groups |= await _add(site, instance, ACCEPTED)
    await tier.kick(AFTER)
    kicked_at = time.monotonic()
    await old.ended()
    await asyncio.sleep(kicked_at + HOLD_S + 2 - time.monotonic())
    # A list, because all groups are to be printed.
    passed = [_judge(site, group, clients, is_plain=group == TAKEN_OVER and is_from_released) for group, clients in groups.items()]
    for client in site.clients:
        if client.broker is not None:
            client.leave(is_orderly=True)
    return all(passed) and old.exit_code == 0


def _judge(site: Site[Tidegate], group: Group, clients: list[Client], is_plain: bool) -> bool:
    """Prints what became of a group. `is_plain` if it gets a plain close, because the earlier release passed on no subscriptions."""
    ids = {client.id for client in clients}
    closed = [attempt for attempt in site.ledger.attempts if attempt.client_id in ids and attempt.is_dropped]
    after_s = [will.at - (will.attempt.ended_at or will.at) for will in site.ledger.wills if will.attempt.client_id in ids]
    back = sum(client.broker is not None for client in clients)
    if group == GONE:
        is_right = len(after_s) == len(clients) and all(HOLD_S - 2 < each < HOLD_S + 2 for each in after_s)
    else:
        is_right = back == len(clients) and (all(each < (group.kind.away_s or 0) for each in after_s) if is_plain else not after_s)
    is_right &= len(closed) == len(clients)
    wills = f"{len(after_s)} wills" + (f" after {min(after_s):.1f} to {max(after_s):.1f} s" if after_s else "")
    print(f"  {group.name}: {len(closed)} of {len(clients)} closed, {back} back, {wills}: {'ok' if is_right else 'FAILED'}")
    return is_right


async def play(_: str, folder: Path) -> bool:
    site = Site(0, Tidegate, Layout(INSTANCES, (1, 1, 1), hold_s=HOLD_S), folder)
    site.tier.binary = os.environ["RELEASED"]
    passed = []
    async with site.running():
        for variable in ("TIDEGATE", "RELEASED"):
            site.tier.binary = os.environ[variable]
            for instance in range(INSTANCES):
                print(f"{'this' if variable == 'TIDEGATE' else 'the other'} release takes over lb-{instance}")
                passed.append(await _take_over(site, instance, is_from_released=variable == "TIDEGATE"))
        errors = site.tier.logged_errors()
    for line in errors:
        print(line)
    return all(passed) and not errors


if __name__ == "__main__":
    sys.exit(run_all(play, ["rolling upgrade"], jobs=1, timeout_s=600))
