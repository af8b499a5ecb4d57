"""Two clusters behind one name: a migration by percent and back, and a cluster that fails while half of the clients are on it.

Each cluster is one mosquitto with two addresses, so its nodes share their sessions.
"""

import time

import pytest

from .bed import CLUSTER, HOLDS, TIER, A, B, C, D, configure, ended_holds, eventually, until_up
from .fleet import Fleet

pytestmark = pytest.mark.long

RATE = 500


def config(percent):
    rules = f'pool = "old"\nrules = [{{ percent = {percent}, pool = "new" }}]'
    return f"""
instance.workers = 1
log.access = "off"
[[listeners]]
bind = "$host:1883"
{rules}
[[listeners]]
bind = "$host:8883"
{rules}
tls = {{ cert = "listener.pem", key = "listener.key" }}
[pools.old]
endpoints = ["{A}:1883", "{B}:1883"]
health = {{ interval = "1s" }}
[pools.new]
endpoints = ["{C}:1883", "{D}:1883"]
health = {{ interval = "1s" }}
fallback = "old"
fallback_after = "3s"
fallback_return = "3s"
fallback_rate = {RATE}
"""


@pytest.fixture
async def new_cluster(bed):
    await bed.mosquitto(A, B)
    return await bed.mosquitto(C, D)


@pytest.fixture
def holds():
    return ""


@pytest.fixture
async def tier(bed, ca, new_cluster, holds):
    tier = await bed.tier(holds + config(0))
    for member in tier:
        await until_up(member, 4)
    return tier


@pytest.fixture
async def fleet(bed, tier, quick):
    fleet = Fleet(TIER, 400, away_s=(0.2, 1)) if quick else Fleet(TIER, 2000, away_s=(0.5, 3))
    bed.cleanup.callback(fleet.stop)
    await fleet.connect(A, C)
    return fleet


async def clients_of(pool, tier):
    lists = [await member.query("clients", "--here", "--limit", "10000") for member in tier]
    return {client["client_id"] for each in lists for client in each["clients"] if client["pool"] == pool}


async def move(percent, tier, fleet, holds=""):
    """Returns how many clients tidegate said it would move."""

    async def misplaced():
        return sum(plan["connections"] for plan in await tier[0].query("level", "--rules", "--dry-run"))

    for member in tier:
        configure(member, CLUSTER + holds + config(percent))
        await member.command("reload")
    planned, before = await misplaced(), fleet.reconnects
    await tier[0].command("level", "--rules", "--rate", str(RATE))
    await eventually(misplaced, lambda count: count == 0, within_s=60)
    await eventually(lambda: fleet.reconnects >= before + planned)
    await fleet.until_back()
    return planned


@pytest.mark.timed
@pytest.mark.parametrize("holds", ["", HOLDS], ids=["by default", "with holds"])
async def test_a_migration_moves_each_client_once_and_the_same_ones_back(tier, fleet, quick, holds):
    moved_at, before = {0: set()}, 0
    for percent in (10, 50, 10) if quick else (10, 50, 100, 10):
        reconnects = fleet.reconnects
        planned = await move(percent, tier, fleet, holds)
        moved = await clients_of("new", tier)
        print(f"\n{percent} %: {len(moved)} of {len(fleet.clients)} clients are on the new cluster, after {planned} moves")

        assert abs(100 * len(moved) / len(fleet.clients) - percent) <= 1
        assert moved >= moved_at[before] if percent > before else moved == moved_at[percent]
        closed = fleet.closed_with_will()
        assert closed and sorted(await fleet.wills(tier)) == ([] if holds else closed)
        # A hold counts as released only when its instance hears that a broker has accepted the client.
        await eventually(lambda: ended_holds(tier, "released"), lambda count: count == (len(closed) if holds else 0))
        assert fleet.reconnects - reconnects == planned
        moved_at[percent], before = moved, percent


@pytest.mark.timed
async def test_the_clients_of_a_failed_cluster_are_served_by_the_other_and_go_back(new_cluster, tier, fleet):
    await move(50, tier, fleet)
    half, reconnects = await clients_of("new", tier), fleet.reconnects

    new_cluster.kill()
    begin = time.monotonic()
    await eventually(lambda: fleet.reconnects >= reconnects + len(half), within_s=40)
    await fleet.until_back()
    print(f"\n{len(half)} clients were on the cluster that failed; all are served again after {time.monotonic() - begin:.1f} s")
    assert len(await clients_of("old", tier)) == len(fleet.clients)
    assert "clients go to pool old" in await tier[0].command("pools")

    await new_cluster.start()
    begin = time.monotonic()
    await eventually(lambda: clients_of("new", tier), lambda ids: ids == half, within_s=60)
    print(f"they are back on it {time.monotonic() - begin:.1f} s after its start")
