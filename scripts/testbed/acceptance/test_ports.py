"""More connections to one broker than one source address has ports. The clients and the broker are examples/loadgen."""

import os
import re
import resource
from pathlib import Path

import pytest

from ..instance import binary
from .bed import A, endpoint, established, eventually, listens, until_up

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


async def open_more(clients, count, per_second):
    """Returns how many were accepted, and how many failed."""
    start = len(clients.output())
    clients.write(f"open {count} {per_second}\n")
    answer = await eventually(lambda: re.search(r"^open .*ok=(\d+) failed=(\d+)", clients.output()[start:], re.MULTILINE), within_s=90)
    return int(answer[1]), int(answer[2])


async def test_two_source_addresses_are_used_until_both_have_no_port(bed, has_namespace, quick):
    loadgen = Path(os.environ.get("LOADGEN") or Path(binary()).parent / "examples/loadgen")
    assert loadgen.exists(), "build the example loadgen, or name it in LOADGEN"
    if not has_namespace:
        pytest.skip("no right to a network namespace, and the machine's range of ports must stay")
    # Each connection needs two descriptors.
    count = min(370 if quick else 70000, (resource.getrlimit(resource.RLIMIT_NOFILE)[0] - 4096) // 2)
    ports = count // 2 + count // 24
    spare = 2 * ports - count
    Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"20000 {20000 + ports - 1}")
    bed.start("broker", str(loadgen), "broker", f"{A}:1883", has_input=True)
    await eventually(lambda: listens(A, 1883))
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 1)

    # The clients need ports as well. With four target addresses, each port can be used four times.
    clients = bed.start("clients", str(loadgen), "clients", has_input=True)
    clients.write(f"targets {' '.join(f'127.0.0.{last}:1884' for last in range(31, 35))}\n")
    assert await open_more(clients, count, 4000) == (count, 0)
    for source in SOURCES:
        assert abs(await established(f"src {source} and dport = :1883") - count // 2) <= 8
    free = await lb.metric("endpoint_source_ports_free")
    assert spare - 20 <= free <= spare
    assert 5 * free < await lb.metric("local_ports"), "the alert TidegateSourcePorts would fire"

    accepted, refused = await open_more(clients, spare + 50, 1000)
    assert accepted > 0
    assert refused >= 50
    assert (await endpoint(lb, A))["state"] == "up"
