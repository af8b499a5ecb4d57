"""Closes generated clients in each planned way, behind tidegate and behind HAProxy, and fails if tidegate breaks a guarantee."""

import argparse
import asyncio
import math
import random
import signal
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from .closes import CLOSES, NEED_FIREWALL
from .generator import TARGETS, generate_device
from .guarantees import BROKER_CLOCK_S, Finding, Harm, Judge, worse
from .haproxy import HAProxy
from .outcomes import WAIT_TOLERANCE_S
from .process import SETUP_TIMEOUT_S, LagMeter, SetupError, until
from .runs import add_jobs_option, has_own_namespace, namespace_command, run_all, seed_range
from .script import ClientKind, Layout
from .site import Site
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


@dataclass(frozen=True)
class Round:
    """One kind of close, with the site and the clients of a seed."""

    seed: int
    close: str

    def __str__(self) -> str:
        return f"{self.seed} {self.close}"

    def generate(self) -> tuple[Layout, list[ClientKind]]:
        rng = random.Random(str(self))
        # The only instance has nowhere to drain to.
        instances = rng.randint(2 if self.close == "drain" else 1, 3)
        layout = Layout(instances, (1, 1), has_spare=True, is_cluster=rng.random() < 0.5, hold_s=HOLD_S)
        return layout, [generate_device(rng, HOLD_S) for _ in range(CLIENTS)]


async def play(round_: Round, folder: Path) -> bool:
    layout, kinds = round_.generate()
    sites = candidate, reference = Site(0, Tidegate, layout, folder), Site(1, HAProxy, layout, folder)
    async with candidate.running(), reference.running():
        lag, ready = LagMeter(), asyncio.Barrier(len(sites))

        async def close(site: Site[Tier]) -> None:
            async with CLOSES[round_.close](site.tier, TARGETS):
                await _connect(site, kinds, is_at_one_instance=round_.close in ("drain", "upgrade"))
                await ready.wait()
                for client in site.clients:
                    client.is_talking = client.kind.talks
                await asyncio.sleep(TALK_S)

        async with asyncio.TaskGroup() as group:
            for site in sites:
                group.create_task(close(site))
                group.create_task(_settle(site))
        await until(lambda: not any(each.harm != Harm.CLOSED for each in _worse(sites, lag)), CATCH_UP_S, interval_s=1.0)
        lines = _describe(_worse(sites, lag), candidate) + _longer_waits(sites, lag) + candidate.tier.logged_errors()
        print(f"seed {round_}: {layout}; {_figures(sites, lag)}: {'FAILED' if lines else 'ok'}")
        for line in lines:
            print(f"  {line}")
        for line in _describe([each for each in _findings(reference, lag) if each.harm not in (Harm.CLOSED, Harm.FALSE_WILL)], reference):
            print(f"  behind HAProxy: {line}")
        for site in sites:
            (folder / f"clients-of-{site.tier.name}.log").write_text(str(site.ledger))
    return not lines


async def _connect(site: Site[Tier], kinds: list[ClientKind], is_at_one_instance: bool) -> None:
    instances = len(site.tier.hosts)
    for index, kind in enumerate(kinds):
        site.add_client(kind, 0 if is_at_one_instance else index % instances).is_talking = False
    await site.all_connected()
    # Half of the kept sessions have their subscription from an earlier connection, so the tier does not see it.
    for client in [client for client in site.clients if client.kind.keeps_session][::2]:
        client.reconnect()
    await site.all_connected()
    # As with DNS round-robin, they come back to any instance.
    for index, client in enumerate(site.clients):
        client.instance = index // instances % instances


async def _settle(site: Site[Tier]) -> None:
    """Waits for the closes, for the returns, and until no will can come any more."""

    def is_over() -> bool:
        kinds = {client.id: client.kind for client in site.clients}
        closed = [(attempt.ended_at or math.inf, kinds[attempt.client_id]) for attempt in site.ledger.attempts if attempt.is_dropped]
        first, last = min(at for at, _ in closed), max(at for at, _ in closed)
        for client in site.clients:
            back_at = client.attempt.accepted_at if client.attempt and client.broker is not None else None
            if back_at and first < back_at < time.monotonic() - TALK_S or (back_at or client.has_left) and time.monotonic() > last + HOLD_S:
                client.is_talking = False
        due = max(at + HOLD_S + (kind.will_delay_s and kind.will_delay_s + BROKER_CLOCK_S) for at, kind in closed)
        return site.absent() == 0 and time.monotonic() > due + SLACK_S

    if not await until(lambda: site.ledger.dropped() > 0, 2 * SETUP_TIMEOUT_S):
        raise SetupError(f"{site.tier.name} has closed no connection")
    await until(is_over, SETUP_TIMEOUT_S, interval_s=0.25)


def _first_close_at(site: Site[Tier]) -> float:
    return min(attempt.ended_at or math.inf for attempt in site.ledger.attempts if attempt.is_dropped)


def _judge(site: Site[Tier], lag: LagMeter) -> Judge:
    return Judge(site.ledger, {client.id: client.kind for client in site.clients}, HOLD_S, lag.longest_s)


def _findings(site: Site[Tier], lag: LagMeter) -> list[Finding]:
    return list(_judge(site, lag).findings())


def _worse(sites: tuple[Site[Tier], Site[Tier]], lag: LagMeter) -> list[Finding]:
    return worse(*(_findings(site, lag) for site in sites))


def _longer_waits(sites: tuple[Site[Tier], Site[Tier]], lag: LagMeter) -> list[str]:
    def longest_s(site: Site[Tier]) -> float:
        closed = {attempt.client_id: attempt.number for attempt in reversed(site.ledger.attempts) if attempt.is_dropped}
        return max((each.whole_wait_s for each in site.ledger.attempts if each.number > closed.get(each.client_id, math.inf)), default=0.0)

    candidate_s, reference_s = map(longest_s, sites)
    bound_s = reference_s + WAIT_TOLERANCE_S + lag.longest_s(_first_close_at(sites[0]))
    return [f"guarantee 3: a client that came back waited {candidate_s:.2f} s, at most {bound_s:.2f} s"] if candidate_s > bound_s else []


def _describe(findings: list[Finding], site: Site[Tier]) -> list[str]:
    kinds = {client.id: client.kind for client in site.clients}
    lines = []
    for harm in Harm:
        details = {each.client_id: each.detail for each in findings if each.harm == harm}
        if details:
            lines.append(f"guarantee {harm.value}: {sum(each.harm == harm for each in findings)} times, {len(details)} clients, such as")
            lines += [f"  {client_id} {detail} ({kinds[client_id]})" for client_id, detail in list(details.items())[:EXAMPLES]]
    return lines


def _figures(sites: tuple[Site[Tier], Site[Tier]], lag: LagMeter) -> str:
    """Shows how much was put to the test, as tidegate | haproxy."""

    def figures(site: Site[Tier]) -> dict[str, int]:
        judge, closed = _judge(site, lag), [attempt for attempt in site.ledger.attempts if attempt.is_dropped]
        return {
            "closed": len(closed),
            "messages owed": sum(each.is_acknowledged and judge.is_owed(each) for each in site.ledger.deliveries),
            "wills to cancel": sum(map(judge.must_cancel_will, closed)),
            "false wills": sum(each.harm == Harm.FALSE_WILL for each in judge.findings()),
        }

    candidate, reference = map(figures, sites)
    return (
        ", ".join(f"{name} {candidate[name]} | {reference[name]}" for name in candidate)
        + f", lag {lag.longest_s(_first_close_at(sites[0])):.1f} s"
    )


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/compare.sh closes", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seed_range, default=[range(1, 51)], help="such as 7 or 1-50, which is the default")
    parser.add_argument("--only", action="append", choices=CLOSES, help="play this kind of close; can be repeated (default: all)")
    parser.add_argument("--kinds", type=int, help="play only so many kinds with each seed; they take turns")
    parser.add_argument("--print", action="store_true", help="print the clients, and do not play them")
    # The runs mostly wait.
    add_jobs_option(parser, per_core=3)
    options = parser.parse_args()
    closes = options.only or list(CLOSES)
    if not options.only and not has_own_namespace() and not namespace_command():
        closes = [close for close in closes if close not in NEED_FIREWALL]
        print(f"left out, for lack of a network namespace: {', '.join(NEED_FIREWALL)}")
    count = min(options.kinds or len(closes), len(closes))
    seeds = [seed for seeds in options.seeds for seed in seeds]
    rounds = [Round(seed, closes[(seed * count + turn) % len(closes)]) for seed in seeds for turn in range(count)]
    if not options.print:
        return run_all(play, rounds, options.jobs, timeout_s=180)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    for round_ in rounds:
        layout, kinds = round_.generate()
        print("\n".join([f"seed {round_}: {layout}", *(f"  c{index} from {kind.source}: {kind}" for index, kind in enumerate(kinds))]))
    return 0


if __name__ == "__main__":
    sys.exit(main())
