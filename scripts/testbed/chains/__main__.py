"""Sends generated chains of certificates to HAProxy and to tidegate, and compares who gets in."""

import argparse
import asyncio
import collections
import contextlib
import os
import re
import sys
from collections.abc import Sequence
from pathlib import Path

from ..broker import Broker
from ..certificates import self_signed
from ..instance import Instance, binary
from ..process import SetupError
from ..runs import print_replay, run_all, seed_range
from . import brokers, kinds
from .chain import Chain
from .client import Client
from .differences import DIFFERENCES, Difference
from .pki import Pki
from .servers import BROKER_HOST, FIRST_PORT, SERVER, Haproxy, Server, Tidegate
from .verdict import Result, difference, fault

DEFAULT_SEEDS = range(1, 301)
# The chains for one start of the servers.
BATCH = 250
# Most of a client's time is the wait for its line in a log.
CLIENTS_AT_ONCE = 16


async def play(chains: Sequence[Chain], pki: Pki, folder: Path) -> list[Result]:
    servers: list[Server] = [Haproxy("HAProxy", "127.0.59.2", folder), Tidegate("tidegate", "127.0.59.3", folder, binary())]
    if released := os.environ.get("RELEASED"):
        servers.append(Tidegate("RELEASED", "127.0.59.4", folder, released))
    files = {chain: pki.files(chain) for chain in chains}
    turns = asyncio.Semaphore(CLIENTS_AT_ONCE)

    async def visit(chain: Chain) -> Result:
        async with turns:
            client = Client(files[chain], chain.tls)
            return Result(chain, files[chain], *[await server.visit(client) for server in servers])

    with contextlib.ExitStack() as cleanup:
        for server in servers:
            cleanup.callback(server.kill)
            await server.start(list(dict.fromkeys(each.trust for each in files.values())))
        return await asyncio.gather(*map(visit, chains))


async def play_brokers(chains: Sequence[Chain], pki: Pki, folder: Path) -> list[Result]:
    files = {chain: pki.files(chain) for chain in chains}
    contexts = {chain: context for chain in chains if (context := brokers.context_of(files[chain], chain.tls))}
    ports = dict(enumerate(contexts, FIRST_PORT))
    cas = {port: files[chain].trust.client_ca for port, chain in ports.items()}
    async with brokers.running({port: contexts[chain] for port, chain in ports.items()}):
        haproxy = await brokers.behind_haproxy("127.0.59.2", folder, cas)
        tidegate = await brokers.behind_tidegate(Instance("tidegate", "127.0.59.3", folder), binary(), cas)
        # Only these can have been lost.
        lost = {port: ca for port, ca in cas.items() if haproxy[port].is_served and not tidegate[port].is_served}
        earlier = {}
        if lost and (released := os.environ.get("RELEASED")):
            earlier = await brokers.behind_tidegate(Instance("RELEASED", "127.0.59.4", folder), released, lost)
    return [Result(chain, files[chain], haproxy[port], tidegate[port], earlier.get(port)) for port, chain in ports.items()]


def print_result(result: Result, verdict: str) -> None:
    print(f"{result.chain.name}  <- {verdict}")
    for name, outcome in (("HAProxy", result.haproxy), ("tidegate", result.tidegate), ("RELEASED", result.released)):
        if outcome:
            print(f"    {name:9}{outcome}")
    print(f"    {'files':9}CAs {result.files.trust.client_ca.name}, chain {result.files.certificates.name}")


def judge(results: Sequence[Result], pki: Pki, options: argparse.Namespace) -> bool:
    counts: collections.Counter[str] = collections.Counter()
    met: set[Difference] = set()
    failures = 0
    for result in results:
        found, known = fault(result), difference(result, pki)
        if known:
            met.add(known)
            verdict = f"{found}, as is known: {known.phrase}"
        elif found:
            failures += 1
            verdict = f"FAILED: {found}"
            seed = re.match(r"seed (\d+):", result.chain.name)
            print_replay(f"chains {seed[1]}" if seed else "chains")
        else:
            verdict = "both serve it" if result.haproxy.is_served else "both refuse it"
        counts[verdict] += 1
        if options.print or (found and not known):
            print_result(result, verdict)
    print(f"{len(results)} chains, {sum(result.chain.is_of_broker for result in results)} of them sent by brokers")
    for verdict, count in sorted(counts.items()):
        print(f"{count:6}  {verdict}")

    mistakes = [f'docs/{known.page} lacks the words "{known.phrase}"' for known in DIFFERENCES if not known.is_in_manual()]
    if not options.seeds:
        mistakes += [f"no chain needs this known difference any more: {known.phrase}" for known in DIFFERENCES if known not in met]
    for mistake in mistakes:
        print(f"FAILED: {mistake}")
    return not failures and not mistakes


async def run(options: argparse.Namespace, folder: Path) -> bool:
    chains = kinds.controls() if options.seeds else list(kinds.named())
    chains += [kinds.generate(seed) for seeds in options.seeds or [DEFAULT_SEEDS] for seed in seeds]
    await self_signed(folder, SERVER)
    pki, broker = Pki(folder), Broker([BROKER_HOST], folder)
    results: list[Result] = []
    try:
        await broker.start()
        for first in range(0, len(chains), BATCH):
            results += await play(chains[first : first + BATCH], pki, folder)
        # A pool has no revocation lists.
        mirrored = [kinds.of_broker(chain) for chain in chains if chain.revoked is None]
        for first in range(0, len(mirrored), BATCH):
            results += await play_brokers(mirrored[first : first + BATCH], pki, folder)
    finally:
        broker.kill()
    has_passed = judge(results, pki, options)
    # Servers that refuse everybody, or nobody, would agree on every chain.
    if len({(result.chain.is_of_broker, result.haproxy.is_served) for result in results}) < 4:
        raise SetupError("on each side, HAProxy has to serve some chains and refuse others")
    return has_passed


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh chains", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seed_range, metavar="SEED | FIRST-LAST", help="default: the named chains, and 1-300")
    parser.add_argument("--print", action="store_true", help="print what each server did with each chain, and why")
    options = parser.parse_args()
    timeout_s = 1800 + 2 * sum(map(len, options.seeds))
    return run_all(lambda _, folder: run(options, folder), ["chains"], jobs=1, timeout_s=timeout_s)


if __name__ == "__main__":
    sys.exit(main())
