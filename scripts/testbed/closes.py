"""The kinds of planned close, as an operator causes them on any tier.

Each is a context manager. Entering it prepares the tier, the clients connect within it, and leaving it closes them.

The kind `down` needs a host that acknowledges nothing, and a broker that still shows what becomes of messages and wills. So the clients
fall silent, and a firewall drops only those segments of the broker that carry no data.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import replace

from . import firewall
from .script import Layout
from .tier import SPARE_POOL, Tier

BAN_S = 0.5

# Gets a tier with two brokers and a spare, and the addresses to close, if it chooses by address.
Close = Callable[[Tier, str], AbstractAsyncContextManager[None]]


@contextlib.asynccontextmanager
async def drain(tier: Tier, _addresses: str) -> AsyncIterator[None]:
    yield
    await tier.stop(0)


@contextlib.asynccontextmanager
async def upgrade(tier: Tier, _addresses: str) -> AsyncIterator[None]:
    yield
    await tier.upgrade(0)


@contextlib.asynccontextmanager
async def empty(tier: Tier, _addresses: str) -> AsyncIterator[None]:
    async with _on_first_broker(tier):
        yield
    await tier.empty(0)


@contextlib.asynccontextmanager
async def kick(tier: Tier, addresses: str) -> AsyncIterator[None]:
    yield
    await tier.kick(addresses)


@contextlib.asynccontextmanager
async def ban(tier: Tier, addresses: str) -> AsyncIterator[None]:
    yield
    await tier.set_banned(addresses, True)
    await asyncio.sleep(BAN_S)
    await tier.set_banned(addresses, False)


@contextlib.asynccontextmanager
async def level(tier: Tier, _addresses: str) -> AsyncIterator[None]:
    # With this weight, nearly all clients have to move. Otherwise mostly those without a will would.
    await tier.set_weight(1, 100)
    async with _on_first_broker(tier):
        yield
    await tier.level()


@contextlib.asynccontextmanager
async def rules(tier: Tier, addresses: str) -> AsyncIterator[None]:
    yield
    tier.range_on_spare = addresses
    await tier.apply_rules()


@contextlib.asynccontextmanager
async def fallback(tier: Tier, _addresses: str) -> AsyncIterator[None]:
    async with firewall.filtering(firewall.refuse_connections([each.host for each in tier.endpoints if each.pool != SPARE_POOL])):
        yield
    await tier.return_from_fallback()


@contextlib.asynccontextmanager
async def down(tier: Tier, _addresses: str) -> AsyncIterator[None]:
    """Closes only idle connections. A host that is really dead could not show what becomes of messages and wills."""
    async with _on_first_broker(tier):
        yield
    host = tier.endpoints[0].host
    await firewall.add(firewall.refuse_connections([host]), firewall.drop_acknowledgements(host))


@contextlib.asynccontextmanager
async def removed(tier: Tier, _addresses: str) -> AsyncIterator[None]:
    yield
    tier.endpoints = [endpoint for endpoint in tier.endpoints if endpoint.pool == SPARE_POOL]
    await tier.reload()


@contextlib.asynccontextmanager
async def renamed(tier: Tier, _addresses: str) -> AsyncIterator[None]:
    yield
    tier.rename_main_pool("renamed")
    await tier.reload()


@contextlib.asynccontextmanager
async def _on_first_broker(tier: Tier) -> AsyncIterator[None]:
    await tier.set_drained(1, True)
    yield
    await tier.set_drained(1, False)


CLOSES: dict[str, Close] = {
    close.__name__: close for close in (drain, upgrade, empty, kick, ban, level, rules, fallback, down, removed, renamed)
}
# After these, tidegate holds no will.
PLAIN = ("ban", "down")
NEED_FIREWALL = ("fallback", "down")


def prepared_for(close: str, layout: Layout) -> Layout:
    """By default, neither an upgrade nor a broker that is down closes a client."""
    return replace(layout, closes_on_down=close == "down", drains_old_process=close == "upgrade")
