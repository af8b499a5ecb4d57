"""Reloads under load refuse no client, close no connection and lose no message. Invalid and half-written files change nothing."""

import asyncio
import re

import pytest

from ..process import call
from .bed import SERVER_NAMES, A, B, configure, endpoint, eventually, listens, until_up
from .traffic import Traffic

# The usual mistakes of operators, as replacements in the file.
MISTAKES = [
    ("max_connections = .*", "max_connections = -1"),
    ("max_connections", "max_connection"),
    ('pool = "emqx"', 'pool = "emq"'),
    (r"\[pools.emqx\]", "[pools.emqx"),
    (r"\[pools.emqx\]", "[pool.emqx]"),
    (r"weight = \d+", "weight = 0"),
    (r"weight = \d+", 'weight = "2"'),
    ("127.0.0.21:1883", "127.0.0.21"),
    ("127.0.0.21:1883", "127.0.0.10:1883"),
    ("127.0.0.22:1883", "127.0.0.21:1883"),
    ("listener.pem", "nowhere.pem"),
    ("listener.pem", "ca.pem"),
    ("listener.key", "listener.pem"),
    ("127.0.0.10:8883", "127.0.0.10:1883"),
    ("127.0.0.10:1999", "192.0.2.1:1999"),
    ('interval = "1s"', 'interval = "1"'),
    ('interval = "1s"', 'interval = "1ms"'),
    ('access = "errors"', 'access = "some"'),
    ('name = "mqtts"', 'name = "mqtt"'),
    ("log.access", "instance.workers = 33\nlog.access"),
]


def config(number):
    """Each number has another weight and limit. The odd ones have an additional listener."""
    extra = '[[listeners]]\nname = "extra"\nbind = "127.0.0.10:1999"\npool = "emqx"' if number % 2 else ""
    return f"""
log.access = "errors"
[[listeners]]
name = "mqtt"
bind = "127.0.0.10:1883"
pool = "emqx"
max_connections = {50000 + number}
[[listeners]]
name = "mqtts"
bind = "127.0.0.10:8883"
pool = "emqx"
tls = {{ cert = "listener.pem", key = "listener.key" }}
{extra}
[pools.emqx]
endpoints = [{{ address = "127.0.0.21:1883", weight = {number % 5 + 1} }}, "127.0.0.22:1883"]
health = {{ interval = "1s" }}
"""


@pytest.fixture
async def lb(bed, ca):
    await bed.mosquittos(A, B)
    lb = await bed.tidegate(config(0))
    await until_up(lb, 2)
    return lb


@pytest.fixture
async def traffic(ca, lb, quick):
    return await Traffic.begin(ca, quick)


async def test_twenty_reloads_harm_nobody(ca, lb, traffic):
    for number in range(1, 21):
        await ca.issue("listener", [SERVER_NAMES])
        configure(lb, config(number))
        await lb.command("reload")
        await traffic.goes_on()

    assert (await endpoint(lb, A))["weight"] == 1
    await eventually(lambda: listens(lb.host, 1999), lambda is_open: not is_open)
    assert not await traffic.harm()


async def test_an_invalid_file_is_refused_and_changes_nothing(lb, traffic):
    before = await lb.get("config")
    for pattern, replacement in MISTAKES:
        configure(lb, re.sub(pattern, replacement, config(1)))
        assert (await call(*lb.command_line("reload"))).returncode != 0, replacement
        assert await lb.get("config") == before, replacement
    await traffic.goes_on()
    assert not await traffic.harm()


@pytest.mark.timed
async def test_a_reload_waits_until_the_file_is_written(lb, traffic):
    configure(lb, config(7))
    first, *rest = lb.config.read_text().splitlines(keepends=True)
    with lb.config.open("w", buffering=1) as file:
        file.write(first)
        reload = asyncio.create_task(lb.command("reload"))
        for line in rest:
            await asyncio.sleep(0.02)
            file.write(line)
    await reload

    assert (await endpoint(lb, A))["weight"] == 3
    await traffic.goes_on()
    assert not await traffic.harm()
