"""Brokers come and go by DNS, with dnsmasq, and no failure of DNS changes a pool."""

import signal
import time

import pytest

from ..crowd import Crowd
from ..stream import Target
from .bed import LB, A, B, C, eventually, throughout, until_endpoint, until_up

NAME, TTL_S = "brokers.example.test", 2
TTL = f"--local-ttl={TTL_S}"
CONFIG = """
[dns]
servers = ["127.0.0.53:5353"]
timeout = "500ms"
ttl_floor = "500ms"
ttl_ceiling = "10s"
retry = "500ms"
[[listeners]]
bind = "$host:1883"
[pools.brokers]
discover = "dns+a://brokers.example.test:1883"
health = { probe = "tcp", interval = "500ms", timeout = "500ms" }
"""


def set_addresses(bed, dnsmasq, *hosts):
    bed.write("hosts", "".join(f"{host} {NAME}\n" for host in hosts))
    if dnsmasq:
        dnsmasq.send_signal(signal.SIGHUP)


@pytest.mark.timed
async def test_brokers_come_and_go_and_clients_stay(bed):
    await bed.mosquittos(A, B, C)
    lb = await bed.tidegate(CONFIG)
    assert await lb.endpoints() == [], "it starts without DNS"
    set_addresses(bed, None, A, B)
    dnsmasq = await bed.dnsmasq(TTL)
    await until_up(lb, 2)
    crowd = Crowd(Target(LB))
    await crowd.join(30)
    assert await lb.connections() == [15, 15]
    crowd.arrive(per_second=50, stay_s=1)

    set_addresses(bed, dnsmasq, A, B, C)
    begin = time.monotonic()
    await until_endpoint(lb, C, lambda view: view["own_connections"] > 0)
    took_s = time.monotonic() - begin
    print(f"an added broker has clients after {took_s:.1f} s, with a TTL of {TTL_S} s")
    assert took_s <= TTL_S + 1

    # A removed broker gets no new connections, and keeps its old ones.
    set_addresses(bed, dnsmasq, B, C)
    await until_endpoint(lb, A, lambda view: not view["eligible"] and view["own_connections"] == 15)
    set_addresses(bed, dnsmasq, A, B, C)
    await until_endpoint(lb, A, lambda view: view["eligible"])

    await crowd.leave()
    assert not crowd.harm


@pytest.mark.long
@pytest.mark.timed
async def test_failures_of_dns_change_nothing(bed, quick):
    async def nothing_changes():
        await throughout(TTL_S * (2 if quick else 3), lb.endpoints, lambda views: [view["eligible"] for view in views] == [True] * 3)

    await bed.mosquittos(A, B, C)
    set_addresses(bed, None, A, B, C)
    dnsmasq = await bed.dnsmasq(TTL)
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 3)
    crowd = Crowd(Target(LB))
    await crowd.join(30)
    crowd.arrive(per_second=50, stay_s=1)

    set_addresses(bed, dnsmasq)
    await eventually(lambda: "NXDOMAIN" in dnsmasq.output())
    await nothing_changes()

    # A name with only a record of another type gives an empty answer.
    dnsmasq.kill()
    dnsmasq = await bed.dnsmasq(TTL, f"--txt-record={NAME},here")
    await eventually(lambda: "NODATA" in dnsmasq.output())
    await nothing_changes()

    dnsmasq.kill()
    await nothing_changes()

    set_addresses(bed, None, A, B, C)
    dnsmasq = await bed.dnsmasq(TTL)
    dnsmasq.send_signal(signal.SIGSTOP)
    await nothing_changes()
    dnsmasq.send_signal(signal.SIGCONT)

    # Changes take effect again.
    set_addresses(bed, dnsmasq, B, C)
    await until_endpoint(lb, A, lambda view: not view["eligible"])
    await crowd.leave()
    assert not crowd.harm
