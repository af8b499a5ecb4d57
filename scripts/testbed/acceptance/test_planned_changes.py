"""Planned changes lose no message. By default each close publishes its will, and with holds only that of a device that stays away.

The three brokers are one mosquitto with three addresses, so they share their sessions like the nodes of a cluster.
"""

import asyncio
import signal

import pytest

from ..connection import Connection
from ..ledger import BIRTH
from ..mqtt import Connect
from ..stream import Target
from .bed import HAPROXY_DEFAULTS, PROXY, TIER, A, B, C, ended_holds, eventually, start, throughout, until_up
from .fleet import Fleet

CONFIG = """
instance.workers = 1
instance.handover = "$name.sock"
log.access = "off"
drain = { delay = "500ms", grace = "0s" }
[[listeners]]
bind = "$host:1883"
[[listeners]]
bind = "$host:8883"
tls = { cert = "listener.pem", key = "listener.key" }
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]
health = { interval = "1s" }
"""


@pytest.fixture
def hold_s(quick):
    return 8 if quick else 30


@pytest.fixture
def away_s(quick):
    return (0.5, 3) if quick else (1, 10)


@pytest.fixture(autouse=True)
async def cluster(bed, ca):
    return await bed.mosquitto(A, B, C)


@pytest.fixture
def has_holds():
    return True


@pytest.fixture
async def tier(bed, cluster, has_holds, hold_s):
    keys = f'goodbye.hold = "{hold_s}s"\ninstance.handover_drain = "10s"\n' if has_holds else ""
    tier = await bed.tier(keys + CONFIG)
    for member in tier:
        await until_up(member, 3)
    return tier


async def connected(bed, hosts, count, away_s):
    fleet = Fleet(hosts, count, away_s)
    bed.cleanup.callback(fleet.stop)
    await fleet.connect(A)
    return fleet


async def restart_each_instance(tier, fleet):
    for member in tier:
        member.process.send_signal(signal.SIGTERM)
        await until_ended(member.process)
        await start(member)
        await eventually(member.is_ready)


async def upgrade_all_instances_at_once(tier, fleet):
    before = fleet.reconnects
    await asyncio.gather(*map(start, tier))
    for member in tier:
        await until_ended(member.processes[-2])
    await fleet.until_back()
    # Those without TLS move to the new processes. The others are closed once, because they come back to a new process.
    assert fleet.reconnects - before <= sum(client.kind.transport.has_tls for client in fleet.clients)


async def upgrade_all_instances_and_end_the_old_processes(tier, fleet):
    before = fleet.reconnects
    await asyncio.gather(*map(start, tier))
    await throughout(3, lambda: (fleet.reconnects, fleet.absent()), lambda found: found == (before, []))
    for member in tier:
        member.processes[-2].send_signal(signal.SIGTERM)
    for member in tier:
        await until_ended(member.processes[-2])
    await fleet.until_back()
    assert fleet.reconnects - before == sum(client.kind.transport.has_tls for client in fleet.clients)


async def empty_each_broker(tier, fleet):
    for host in (A, B, C):
        await tier[0].command("empty", f"{host}:1883", "--rate", "500", "--timeout", "60s")
        await tier[0].command("undrain", f"{host}:1883")


async def level_the_brokers(tier, fleet):
    lb, count = tier[0], len(fleet.clients)
    print(await lb.command("level", "--dry-run"))
    await lb.command("level", "--rate", "200")
    await eventually(lambda: lb.get("pools/emqx"), lambda pool: pool["spread"] <= 0.05 and pool["cluster_connections"] >= count, 60)
    print(await lb.command("pools"))


def wills_of_emqx(cluster, fleet):
    """Returns the devices whose new connection reached the broker before the DISCONNECT of their old one."""
    takeovers = cluster.takeovers()
    return [client.id for client in fleet.clients if client.kind.has_will and client.id in takeovers]


async def test_a_takeover_counts_as_a_will_of_emqx(bed, cluster, tier):
    """mosquitto publishes no will here, so the test with holds would otherwise pass with a DISCONNECT that comes too late."""
    fleet = await connected(bed, TIER, 1, away_s=(0, 0))
    (device,) = fleet.clients
    (await Connection.open(await Target(B).open(), Connect(device.id, keeps_session=True))).close()
    await eventually(lambda: fleet.reconnects)
    assert wills_of_emqx(cluster, fleet) == [device.id]


async def until_ended(process):
    await eventually(lambda: process.exit_code is not None, within_s=120)


@pytest.mark.long
@pytest.mark.timed
# `level` ends within two connections only with prompt news between members.
@pytest.mark.alone
async def test_with_holds_planned_changes_publish_no_will_and_lose_no_message(bed, cluster, tier, away_s, quick):
    """In one row, so that connections which were taken over are closed as well."""
    fleet = await connected(bed, TIER, 120 if quick else 1000, away_s)
    for change in (restart_each_instance, upgrade_all_instances_at_once, empty_each_broker, level_the_brokers):
        before, held = fleet.reconnects, len(fleet.closed_with_will())
        await change(tier, fleet)
        assert await fleet.wills(tier) == [], change.__name__
        assert wills_of_emqx(cluster, fleet) == [], change.__name__
        await fleet.assert_no_message_is_missing()
        print(f"\n{change.__name__}: {fleet.reconnects - before} reconnects of {len(fleet.clients)} clients, no will, no message lost")
        assert fleet.reconnects > before
        # `level` prefers clients without a will.
        assert len(fleet.closed_with_will()) > held or change is level_the_brokers
    assert await ended_holds(tier, "released") > 0


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.alone
@pytest.mark.parametrize("has_holds", [False], ids=["by default"])
async def test_planned_changes_publish_each_will_in_time_and_lose_no_message(bed, tier, away_s, quick):
    fleet = await connected(bed, TIER, 120 if quick else 1000, away_s)
    for change in (restart_each_instance, upgrade_all_instances_and_end_the_old_processes, empty_each_broker, level_the_brokers):
        before = fleet.reconnects
        await change(tier, fleet)
        assert sorted(await fleet.wills(tier)) == fleet.closed_with_will() != [], change.__name__
        assert {value for value, _ in fleet.ledger.presence.values()} == {BIRTH}, change.__name__
        await fleet.assert_no_message_is_missing()
        print(f"\n{change.__name__}: {fleet.reconnects - before} reconnects of {len(fleet.clients)} clients, no message lost")
        assert fleet.reconnects > before


@pytest.mark.long
@pytest.mark.timed
async def test_the_held_will_of_a_device_that_stays_away_is_published_once(bed, tier, away_s, hold_s, quick):
    fleet = await connected(bed, TIER, 40 if quick else 200, away_s)
    with_will = sorted(client.id for client in fleet.clients if client.kind.has_will)
    fleet.keep_those_with_wills_away()

    await tier[0].command("kick", "127.0.0.0/8")
    await eventually(lambda: len(fleet.ledger.wills), lambda count: count >= len(with_will), hold_s + 5)
    assert sorted(await fleet.wills(tier)) == with_will
    assert await ended_holds(tier, "published") == len(with_will)


HAPROXY = f"""{HAPROXY_DEFAULTS}
listen mqtt
    bind {PROXY}:1883
    bind {PROXY}:8883 ssl crt $folder/both.pem
    balance leastconn
    server one {A}:1883
    server two {B}:1883
"""
NGINX = f"""
stream {{
    upstream brokers {{ least_conn; server {A}:1883; server {B}:1883; }}
    server {{
        listen {PROXY}:1883;
        listen {PROXY}:8883 ssl;
        ssl_certificate $folder/listener.pem;
        ssl_certificate_key $folder/listener.key;
        proxy_timeout 1h;
        proxy_pass brokers;
    }}
}}
"""


@pytest.mark.parametrize("name", ["haproxy", "nginx"])
@pytest.mark.timed
async def test_for_comparison_a_restart_of_another_proxy_publishes_every_will(bed, away_s, quick, name):
    def start_proxy():
        return bed.haproxy(HAPROXY, 8883) if name == "haproxy" else bed.nginx(NGINX, 8883)

    proxy = await start_proxy()
    fleet = await connected(bed, [PROXY], 40 if quick else 200, away_s)
    proxy.send_signal(signal.SIGTERM)
    await proxy.ended()
    await start_proxy()

    wills, with_will = await fleet.wills(), sum(client.kind.has_will for client in fleet.clients)
    print(f"\na restart of {name} reports {len(wills)} of {with_will} devices with a will as offline")
    assert len(wills) == with_will
