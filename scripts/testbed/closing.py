"""Closes generated clients in each planned way, behind tidegate and behind HAProxy, and fails if tidegate breaks a guarantee.

The same clients are played twice: without holds, which is the default, and with them.
"""

import argparse
import asyncio
import collections
import ipaddress
import itertools
import random
import signal
import sys
import time
from dataclasses import dataclass, replace
from pathlib import Path

from .closes import CLOSES, NEED_FIREWALL, PLAIN, prepared_for
from .generator import KEEP_ALIVES_S, TARGETS, generate_device
from .guarantees import BROKER_CLOCK_S, DOUBT_S, Finding, Harm, Judge, worse
from .haproxy import HAProxy
from .process import SETUP_TIMEOUT_S, LagMeter, SetupError, until
from .runs import add_holds_option, add_jobs_option, has_own_namespace, holds_to_play, namespace_command, run_all, seed_range
from .script import ClientKind, Layout
from .site import Site
from .stream import Transport
from .tidegate import Tidegate
from .tier import Tier

CLIENTS = 24
HOLD_S = 4
# Messages flow for so long before the close, and after a return.
TALK_S = 1.0
# For what is due to arrive.
SLACK_S = 1.5
# How long a site that has something missing gets to catch up.
CATCH_UP_S = 5.0
EXAMPLES = 3
# What tidegate may make a client wait for `join_rate`. It is also what one lost SYN costs.
WAIT_TOLERANCE_S = 1.0
# So that no round lacks a client whose will shows whether it was held.
WITNESS = ClientKind(has_will=True, retry_s=0.2, transport=Transport.TLS, source="127.3.0.251", away_s=HOLD_S / 2)


@dataclass(frozen=True)
class Round:
    """One kind of close, with the site and the clients of a seed."""

    seed: int
    close: str
    has_holds: bool

    def __str__(self) -> str:
        return f"{self.seed} {self.close}{' with holds' if self.has_holds else ''}"

    @property
    def hold_s(self) -> int:
        """For how long this close holds a will."""
        return HOLD_S if self.has_holds and self.close not in PLAIN else 0

    def arguments(self) -> str:
        return f"compare closes {self.seed} --only {self.close} --holds {'on' if self.has_holds else 'off'}"

    def generate(self) -> tuple[Layout, list[ClientKind]]:
        rng = random.Random(f"{self.seed} {self.close}")
        # The only instance has nowhere to drain to.
        instances = rng.randint(2 if self.close == "drain" else 1, 3)
        layout = Layout(instances, (1, 1), has_spare=True, is_cluster=rng.random() < 0.5, hold_s=HOLD_S if self.has_holds else 0)
        kinds = [generate_device(rng, HOLD_S) for _ in range(CLIENTS)]
        if self.close == "down":
            # The answers to frequent pings would prove that the broker's host lives.
            kinds = [replace(kind, keep_alive_s=kind.keep_alive_s and max(kind.keep_alive_s, KEEP_ALIVES_S[0])) for kind in kinds]
        return prepared_for(self.close, layout), [*kinds, WITNESS]


async def play(round_: Round, folder: Path) -> bool:
    layout, kinds = round_.generate()
    sites = Site(0, Tidegate, layout, folder), Site(1, HAProxy, layout, folder)
    async with sites[0].running(), sites[1].running():
        lag, ready = LagMeter(), asyncio.Barrier(len(sites))
        candidate, reference = sides = [Side(site, round_, lag) for site in sites]
        async with asyncio.TaskGroup() as group:
            for side in sides:
                group.create_task(side.close(kinds, ready))
                group.create_task(side.settle())
        await until(lambda: all(each.harm == Harm.CLOSED for each in worse(candidate.harm(), reference.harm())), CATCH_UP_S, interval_s=1.0)
        if absent := sites[1].absent():
            raise SetupError(f"{absent} clients are not back behind HAProxy, so it is no reference")
        lines = candidate.describe(worse(candidate.harm(), reference.harm())) + sites[0].tier.logged_errors()
        lag_s = lag.longest_s(min(at for at, _ in candidate.closes()))
        if candidate.longest_wait_s() > (bound_s := reference.longest_wait_s() + WAIT_TOLERANCE_S + lag_s):
            lines.append(f"guarantee 3: a client that came back waited {candidate.longest_wait_s():.2f} s, at most {bound_s:.2f} s")
        if round_.hold_s and not candidate.figures()["held"]:
            lines.append("guarantee 4: no will was held")
        figures = ", ".join(f"{name} {value} | {reference.figures()[name]}" for name, value in candidate.figures().items())
        print(f"seed {round_}: {layout}; {figures}, lag {lag_s:.1f} s: {'FAILED' if lines else 'ok'}")
        remarks = reference.describe([each for each in reference.harm() if each.harm not in (Harm.CLOSED, Harm.FALSE_WILL)])
        for line in [*lines, *(f"behind HAProxy: {remark}" for remark in remarks)]:
            print(f"  {line}")
        for site in sites:
            (folder / f"clients-of-{site.tier.name}.log").write_text(str(site.ledger))
    return not lines


class Side:
    """Plays a round at one site, and judges it."""

    def __init__(self, site: Site[Tier], round_: Round, lag: LagMeter) -> None:
        self._site, self._close, self._lag = site, round_.close, lag
        self._hold_s = round_.hold_s
        self._kinds: dict[str, ClientKind] = {}
        self._banned_until = 0.0

    async def close(self, kinds: list[ClientKind], ready: asyncio.Barrier) -> None:
        async with CLOSES[self._close](self._site.tier, TARGETS):
            await self._connect(kinds)
            await ready.wait()
            for client in self._site.clients:
                client.is_talking = client.kind.talks
            await asyncio.sleep(TALK_S)
            if self._close == "down":
                await self._fall_silent()
        if self._close == "ban":
            self._banned_until = time.monotonic()
        elif self._close == "down":
            await self._talk_once_closed()

    async def settle(self) -> None:
        """Waits for the closes, for the returns, and until no will can come any more."""
        site = self._site
        if not await until(lambda: site.ledger.dropped() > 0, 2 * SETUP_TIMEOUT_S):
            raise SetupError(f"{site.tier.name} has closed no connection")

        def is_over() -> bool:
            now, closes = time.monotonic(), self.closes()
            first, last = min(at for at, _ in closes), max(at for at, _ in closes)
            for client in site.clients:
                is_back = client.broker is not None and first < client.attempt.accepted_at < now - TALK_S
                if is_back or (now > last + HOLD_S and (client.broker is not None or client.has_left)):
                    client.is_talking = False
            due = max(at + HOLD_S + (kind.will_delay_s and kind.will_delay_s + BROKER_CLOCK_S) for at, kind in closes)
            # tidegate first tries the main pool with single clients. If those stay away, the others are closed many seconds later.
            spare = len(site.tier.endpoints) - 1
            is_under_way = self._close == "fallback" and any(client.broker == spare for client in site.clients)
            # `level` begins with the clients that have no will.
            is_under_way |= not any(kind.has_will and not kind.will_delay_s and not kind.shares for _, kind in closes)
            return site.absent() == 0 and now > due + SLACK_S and not is_under_way

        await until(is_over, SETUP_TIMEOUT_S, interval_s=0.25)

    def closes(self) -> list[tuple[float, ClientKind]]:
        """Returns the time and the client of each close."""
        return [(each.ended_at, self._kinds[each.client_id]) for each in self._site.ledger.attempts if each.is_dropped and each.ended_at]

    def harm(self) -> list[Finding]:
        findings = list(self._judge().findings())
        closes = [each for each in findings if each.harm == Harm.CLOSED]
        if self._close == "ban":
            # It also closes a client that is back on another instance before the ban is.
            closes = [each for each in closes if not self._is_target(each.client_id)]
        elif self._close in ("kick", "fallback"):
            # The instances do not act at the same moment, so a client may be closed once by each. Only more than that counts.
            once = {each for each in closes if self._close == "fallback" or self._is_target(each.client_id)}
            closes = list((collections.Counter(closes) - collections.Counter(once)).elements())
        return [*closes, *(each for each in findings if each.harm != Harm.CLOSED)]

    def longest_wait_s(self) -> float:
        """Of the clients that came back, without the time for which they were banned."""
        judge = self._judge()
        returns = [later for attempt in self._site.ledger.attempts if attempt.is_dropped for later in judge.later(attempt)]
        return max((min(each.whole_wait_s, each.accepted_at - self._banned_until) for each in returns), default=0.0)

    def figures(self) -> dict[str, int]:
        """Shows how much was put to the test."""
        judge, ledger = self._judge(), self._site.ledger
        return {
            "closed": ledger.dropped(),
            "messages owed": sum(each.is_acknowledged and judge.is_owed(each) for each in ledger.deliveries),
            "held": sum(each.is_dropped and judge.was_held(each) for each in ledger.attempts),
            "wills to cancel": sum(each.is_dropped and judge.must_cancel_will(each) for each in ledger.attempts),
            "false wills": sum(each.harm == Harm.FALSE_WILL for each in judge.findings()),
        }

    def describe(self, findings: list[Finding]) -> list[str]:
        lines = []
        for harm in Harm:
            if details := {each.client_id: each.detail for each in findings if each.harm == harm}:
                count = sum(each.harm == harm for each in findings)
                lines.append(f"guarantee {harm.value}: {count} times, {len(details)} clients, such as")
                lines += [f"  {client_id} {detail} ({self._kinds[client_id]})" for client_id, detail in list(details.items())[:EXAMPLES]]
        return lines

    async def _connect(self, kinds: list[ClientKind]) -> None:
        site, instances = self._site, len(self._site.tier.hosts)
        for index, kind in enumerate(kinds):
            client = site.add_client(kind, 0 if self._close in ("drain", "upgrade") else index % instances)
            client.is_talking, self._kinds[client.id] = False, kind
        await site.all_connected()
        # Half of the kept sessions have their subscription from an earlier connection, so the tier does not see it.
        for client in [client for client in site.clients if client.kind.keeps_session][::2]:
            client.reconnect()
        await site.all_connected()
        # As with DNS round-robin, they come back to any instance.
        for index, client in enumerate(site.clients):
            client.instance = index // instances % instances

    async def _fall_silent(self) -> None:
        """A message from a broker proves that its host lives, so tidegate would leave that connection alone."""
        for client in self._site.clients:
            client.is_talking = False
        await until(lambda: self._site.ledger.in_flight() == 0, SETUP_TIMEOUT_S)
        # For the last acknowledgements of TCP.
        await asyncio.sleep(DOUBT_S)

    async def _talk_once_closed(self) -> None:
        connections = {client: client.attempt for client in self._site.clients}

        def are_all_closed() -> bool:
            for client in [client for client, attempt in connections.items() if attempt.has_ended]:
                client.is_talking = client.kind.talks
                del connections[client]
            return not connections

        if not await until(are_all_closed, SETUP_TIMEOUT_S):
            raise SetupError(f"{self._site.tier.name} has kept {len(connections)} connections of the broker that is down")

    def _is_target(self, client_id: str) -> bool:
        return ipaddress.ip_address(self._kinds[client_id].source) in ipaddress.ip_network(TARGETS)

    def _judge(self) -> Judge:
        return Judge(self._site.ledger, self._kinds, self._hold_s, self._lag.longest_s)


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh compare closes", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seed_range, default=[range(1, 51)], help="such as 7 or 1-50, which is the default")
    parser.add_argument("--only", action="append", choices=CLOSES, help="play this kind of close; can be repeated (default: all)")
    parser.add_argument("--kinds", type=int, help="play only so many kinds with each seed; they take turns")
    parser.add_argument("--print", action="store_true", help="print the clients, and do not play them")
    add_holds_option(parser)
    # The runs mostly wait.
    add_jobs_option(parser, per_core=3)
    options = parser.parse_args()
    closes = options.only or list(CLOSES)
    if not options.only and not has_own_namespace() and not namespace_command():
        closes = [close for close in closes if close not in NEED_FIREWALL]
        print(f"left out, for lack of a network namespace: {', '.join(NEED_FIREWALL)}")
    count = min(options.kinds or len(closes), len(closes))
    seeds = [seed for seeds in options.seeds for seed in seeds]
    turns = itertools.product(seeds, range(count), holds_to_play(options))
    rounds = [Round(seed, closes[(seed * count + turn) % len(closes)], has_holds) for seed, turn, has_holds in turns]
    if not options.print:
        return run_all(play, rounds, options.jobs, timeout_s=180, replay=Round.arguments)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    for round_ in rounds:
        layout, kinds = round_.generate()
        print("\n".join([f"seed {round_}: {layout}", *(f"  c{index} from {kind.source}: {kind}" for index, kind in enumerate(kinds))]))
    return 0


if __name__ == "__main__":
    sys.exit(main())
