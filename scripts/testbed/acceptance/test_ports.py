"""Local ports that become scarce. Each test narrows the range of its own network namespace."""

import asyncio
import itertools
import resource
from pathlib import Path

import pytest

from .. import mqtt
from ..loadgen import Clients, Loadgen
from ..process import SetupError, run
from .bed import CLUSTER, LB, TIER, A, B, Bed, configure, endpoint, established, eventually, start, until_up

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
PORTS = range(20001, 20101)

_client_ports = itertools.count(3000)


@pytest.fixture
def few_ports(has_namespace: bool) -> None:
    if not has_namespace:
        pytest.skip("no right to a network namespace, and the machine's range of ports must stay")
    Path("/proc/sys/net/ipv4/ip_local_port_range").write_text(f"{PORTS[0]} {PORTS[-1]}")
    # Without TIME_WAIT, the number of free ports does not depend on the time.
    Path("/proc/sys/net/ipv4/tcp_max_tw_buckets").write_text("0")


def config(*brokers: str, sources: tuple[str, ...] = ()) -> str:
    return f"""
instance.handover = "$name.sock"
[[listeners]]
bind = "$host:1884"
[pools.brokers]
endpoints = {[f"{broker}:1883" for broker in brokers]}
source_addresses = {list(sources)}
"""


async def join(bed: Bed, count: int, host: str = LB) -> list[asyncio.StreamWriter]:
    """Connects clients in turn, from ports outside of the range. Returns those that got in."""
    accepted = []
    for port in itertools.islice(_client_ports, count):
        reader, writer = await asyncio.open_connection(host, 1884, local_addr=("127.0.0.99", port))
        bed.cleanup.callback(writer.close)
        writer.write(mqtt.connect(mqtt.Connect(f"c{port}", mqtt.Version.V3_1_1, 600)))
        if await reader.read(4) == mqtt.connack(mqtt.Version.V3_1_1):
            accepted.append(writer)
    return accepted


async def ports_to(broker: str) -> list[int]:
    lines = await run("ss", "-Htn", "state", "established", f"dst {broker}:1883")
    return [int(line.split()[2].rpartition(":")[2]) for line in lines.splitlines()]


@pytest.mark.parametrize(("broker", "sources"), [(A, ()), (A, SOURCES[:1]), ("[::1]", ())])
async def test_both_halves_of_the_range_are_searched_once_the_first_was_full(bed, few_ports, broker, sources):
    await bed.mosquitto(broker.strip("[]"))
    lb = await bed.tidegate(config(broker, sources=sources))
    await until_up(lb, 1)
    clients = await join(bed, 40)
    assert set(await ports_to(broker)) <= set(PORTS[::2]), "the second half is left to other programs"
    for client in clients + await join(bed, 20):
        client.close()
    await eventually(lambda: ports_to(broker), lambda ports: not ports)

    await join(bed, 40)
    ports = set(await ports_to(broker))
    assert ports <= set(PORTS)
    if await lb.metric("local_ports_fast") == len(PORTS):
        assert ports & set(PORTS[1::2])
        assert "half of the local ports" not in lb.process.output()
    else:
        await eventually(lambda: lb.process.output().count("half of the local ports") == 1)


async def test_clients_get_in_again_when_ports_are_free(bed, few_ports):
    await bed.mosquitto(A)
    lb = await bed.tidegate(config(A))
    await until_up(lb, 1)
    clients = await join(bed, len(PORTS) + 1)
    assert len(clients) <= len(PORTS)
    for client in clients[:20]:
        client.close()
    await eventually(lambda: ports_to(A), lambda ports: len(ports) <= len(PORTS) - 20)
    assert len(await join(bed, 15)) == 15


@pytest.mark.parametrize(("before", "upgrades"), [((), False), ((), True), (SOURCES[:1], True)])
async def test_an_added_source_address_is_used_first(bed, few_ports, before, upgrades):
    await bed.mosquitto(A)
    lb = await bed.tidegate(config(A, sources=before))
    await until_up(lb, 1)
    await join(bed, 40)
    configure(lb, config(A, sources=(*(before or ["127.0.0.1"]), SOURCES[1])))
    if upgrades:
        old = lb.process
        await start(lb)
        await old.ended()
    else:
        await lb.command("reload")
    await join(bed, 30)
    assert await established(f"src {SOURCES[1]} and dport = :1883") == 30


async def test_an_upgrade_without_a_port_names_the_cause_and_its_advice_works(bed, few_ports):
    await bed.mosquitto(A)
    lb = await bed.tidegate(config(A))
    await until_up(lb, 1)
    await join(bed, len(PORTS))

    async def is_used_up():
        # A probe may have held the last port.
        await join(bed, 1)
        return await lb.metric("probes_total", result="local")

    await eventually(is_used_up)
    old, refused = lb.process, lb.spawn()
    await refused.ended()
    assert "the local ports are used up" in refused.output()

    configure(lb, config(A, sources=("127.0.0.1", SOURCES[1])))
    await start(lb)
    await old.ended()
    assert len(await join(bed, 10)) == 10


@pytest.mark.parametrize("way_out", ["force", "addresses"])
async def test_empty_is_refused_if_any_instance_lacks_the_ports(bed, few_ports, way_out):
    await bed.mosquitto(A, B)
    idle, full = await bed.tier(config(A, B), TIER[:2])
    for member in (idle, full):
        await until_up(member, 2)
    assert len(await join(bed, 120, full.host)) == 120
    for member in (idle, full):
        with pytest.raises(SetupError, match=rf"instance {full.name} needs \d+ local ports.*--force"):
            await member.command("empty", A)
    assert (await endpoint(full, A))["state"] == "up"

    if way_out == "force":
        await idle.command("empty", A, "--force")
    else:
        configure(full, CLUSTER + config(A, B, sources=SOURCES))
        await full.command("reload")
        await idle.command("empty", A)
    assert (await endpoint(full, A))["own_connections"] == 0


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
