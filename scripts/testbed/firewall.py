"""Faults of the network, as rules of nftables. They are only made in the network namespace of a run."""

import contextlib
import itertools
from collections.abc import AsyncIterator, Sequence

from .process import SetupError, run
from .runs import has_own_namespace

# The source address of sockets that are not bound to one, as those from the balancers to the brokers.
UNBOUND_SOURCE = "127.0.0.1"

_table_numbers = itertools.count()


async def add(*rules: str) -> str:
    """Puts the rules in force, in a table of their own. Returns its name."""
    if not has_own_namespace():
        raise SetupError("firewall rules need the right to a network namespace")
    table = f"ip testbed{next(_table_numbers)}"
    await replace(table, *rules)
    return table


async def replace(table: str, *rules: str) -> None:
    """Makes these the only rules of the table, in one step."""
    chain = f"add table {table}; add chain {table} in {{ type filter hook input priority 0; }}; flush table {table}"
    await run("nft", "; ".join([chain, *(f"add rule {table} in {rule}" for rule in rules)]))


@contextlib.asynccontextmanager
async def filtering(*rules: str) -> AsyncIterator[None]:
    """Keeps the rules in force for a while. After an error, they end with the namespace."""
    table = await add(*rules)
    yield
    await run("nft", f"delete table {table}")


def refuse_connections(brokers: Sequence[str]) -> str:
    """Existing connections continue, so whatever they lose is lost by the balancer."""
    return f"ip saddr {UNBOUND_SOURCE} ip daddr {_set(brokers)} tcp flags == syn reject with tcp reset"


def drop_acknowledgements(broker: str) -> str:
    """The broker's host seems dead on an idle connection, yet all data and each close still arrive, in both directions.

    On loopback, a short write is one segment with the flag PSH.
    """
    return f"ip saddr {broker} ip daddr {UNBOUND_SOURCE} tcp flags == ack drop"


def cut_broker(host: str) -> list[str]:
    return [f"ip saddr {UNBOUND_SOURCE} ip daddr {host} drop", f"ip saddr {host} ip daddr {UNBOUND_SOURCE} drop"]


def cut_gossip(senders: Sequence[str], receivers: Sequence[str]) -> str:
    return f"ip saddr {_set(senders)} ip daddr {_set(receivers)} ip protocol udp drop"


def lose_packets(protocol: str, percent: int) -> str:
    return f"ip protocol {protocol} numgen random mod 100 < {percent} drop"


def _set(hosts: Sequence[str]) -> str:
    return f"{{ {', '.join(hosts)} }}"
