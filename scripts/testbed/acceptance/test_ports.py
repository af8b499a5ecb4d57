"""More connections to one broker than one source address has ports. The clients and the broker are examples/loadgen."""

import resource
from pathlib import Path

import pytest

from ..loadgen import Clients, Loadgen
from .bed import A, endpoint, established, until_up

SOURCES = ("127.0.0.41", "127.0.0.42")
CONFIG = """
log.access = "off"
[[listeners]]
bind = "0.0.0.0:1884"
[pools.brokers]
endpoints = ["127.0.0.21:1883"]
source_addresses = ["127.0.0.41", "127.0.0.42"]
join_rate = 1000000
health = { interval = "10s" }
"""


async def test_two_source_addresses_are_used_until_both_have_no_port(bed, has_namespace, quick):
    if not has_namespace:
        pytest.skip("no right to a network namespace, and the machine's range of ports must stay")
    # Each connection needs two descriptors.
    count = min(370 if quick else 70000, (resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 4096) // 2)
    ports = count // 2 + count // 24
    spare = 2 * ports - count
    Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"20000 {20000 + ports - 1}")
    bed.cleanup.callback(Loadgen("broker", f"{A}:1883").end)
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 1)

    # The clients need ports as well. With four target addresses, each port can be used four times.
    clients = Clients(processes=1)
    bed.cleanup.callback(clients.end)
    clients.targets([f"127.0.0.{last}:1884" for last in range(31, 35)])
    opened = clients.open(count, rate=4000)
    assert (opened["ok"], opened["failed"]) == (count, 0)
    for source in SOURCES:
        assert abs(await established(f"src {source} and dport = :1883") - count // 2) <= 8
    free = await lb.metric("endpoint_source_ports_free")
    assert spare - 20 <= free <= spare
    assert 5 * free < await lb.metric("local_ports"), "the alert TidegateSourcePorts would fire"

    opened = clients.open(spare + 50, rate=1000)
    assert opened["ok"] > 0
    assert opened["failed"] >= 50
    assert (await endpoint(lb, A))["state"] == "up"
