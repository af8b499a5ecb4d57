"""Messages of mosquitto's own clients pass unchanged, and idle clients are spread evenly."""

import asyncio
import base64
import itertools
import os
import re

import pytest

from ..crowd import Crowd
from ..process import run
from ..stream import Target
from .bed import LB, A, B, C, established, eventually, until_up

CONFIG = """
[[listeners]]
bind = "$host:1883"
[[listeners]]
bind = "$host:8883"
tls = { cert = "listener.pem", key = "listener.key" }
[pools.brokers]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]
health = { probe = "tcp", interval = "2s", timeout = "2s" }
"""
MEGABYTE = 1 << 20


@pytest.fixture
async def lb(bed, ca):
    await bed.mosquittos(A, B, C)
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 3)
    return lb


@pytest.mark.parametrize(
    ("port", "size"),
    [(1883, 0), (8883, MEGABYTE), pytest.param(1883, MEGABYTE, marks=pytest.mark.full), pytest.param(8883, 0, marks=pytest.mark.full)],
)
async def test_a_message_arrives_unchanged_in_each_version_and_qos(bed, ca, lb, port, size):
    payload = base64.b64encode(os.urandom(size * 3 // 4)).decode()
    file = bed.write("payload", payload)
    for version, qos in itertools.product(("mqttv31", "mqttv311", "mqttv5"), "012"):
        options = ["-h", LB, "-p", str(port), "-V", version, "-q", qos, "-t", "t"]
        options += ["--cafile", str(ca.certificate)] if port == 8883 else []
        await eventually(lb.connections, lambda counts: sum(counts) == 0)
        # The brokers are independent. Each gets one subscriber, so exactly one of them receives the message.
        command = ["stdbuf", "-oL", "mosquitto_sub", *options, "-d", "-C", "1", "-F", "MESSAGE %q %l %p"]
        subscribers = [bed.start(f"subscriber-{number}", *command) for number in range(3)]
        await eventually(lambda: all("received SUBACK" in each.output() for each in subscribers))

        await run("mosquitto_pub", *options, "-f", str(file))

        await eventually(lambda: any(each.exit_code is not None for each in subscribers))
        received = [line for each in subscribers for line in re.findall("^MESSAGE .*", each.output(), re.MULTILINE)]
        is_unchanged = received == [f"MESSAGE {qos} {size} {payload}"]
        assert is_unchanged, (version, qos, [line[:40] for line in received])
        for each in subscribers:
            each.kill()


async def test_a_thousand_clients_are_spread_evenly(ca, lb):
    crowds = [Crowd(Target(LB)), Crowd(Target(LB, 8883, ca.client()))]
    await asyncio.gather(*(crowd.join(500) for crowd in crowds))

    counts = await eventually(lb.connections, lambda counts: sum(counts) == 1000)
    assert max(counts) - min(counts) <= 1
    # For a moment, the kernel also counts the connection of a health check.
    for host, count in zip((A, B, C), counts, strict=True):
        await eventually(lambda: established(f"src {host} and sport = :1883"), lambda found: found == count)

    for crowd in crowds:
        await crowd.leave()
        assert not crowd.harm
    await eventually(lb.connections, lambda counts: sum(counts) == 0)
