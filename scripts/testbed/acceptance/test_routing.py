"""`health.routing` with bridged mosquittos: what a split does to the clients, and what must not be taken for one."""

import asyncio
import os

import pytest

from ..stream import Target
from ..subscribers import Subscribers
from .bed import HOLDS, A, B, C, D, configure, ended_holds, eventually, throughout, until_endpoint, until_up
from .links import PROBE_TOPIC, bridged

HUB, OTHER_HUB = "127.0.0.25", "127.0.0.26"
ROUND_S = 1


def config(*hosts, routing="", interval_s=ROUND_S):
    table = f'routing = {{ topic = "{PROBE_TOPIC}", interval = "{interval_s}s"{routing} }}' if routing is not None else ""
    return f"""
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = {[f"{host}:1883" for host in hosts]}
[pools.brokers.health]
{table}
"""


def subscribers(tier):
    return Subscribers("devices", [Target(member.host, 1883) for member in tier]).running()


async def cluster(bed, *hosts, settings=()):
    await bed.mosquitto(HUB)
    return zip(*[await bridged(bed, host, HUB, settings=settings) for host in hosts], strict=True)


async def problems(member):
    return (await member.get("problems"))["problems"]


async def until_problem(member, cause):
    found = await eventually(lambda: problems(member), lambda found: [each["cause"] for each in found] == [cause])
    return found[0]


async def counts(member):
    return [each["cluster_connections"] for each in await member.endpoints()]


async def until_counts(tier, expected):
    for member in tier:
        await eventually(lambda: counts(member), lambda found: found == expected)


async def until_cut_off(tier, host):
    for member in tier:
        await until_endpoint(member, host, lambda view: view["last_resort"] and "does not exchange" in view["why"])


async def test_a_broker_that_is_cut_off_is_named_avoided_and_used_again(bed):
    _, links = await cluster(bed, A, B, C)
    tier = await bed.tier(config(A, B, C))
    async with subscribers(tier) as devices:
        for member in tier:
            await until_up(member, 3)
        await devices.join(6)
        *_, stranded = await eventually(lambda: counts(tier[0]), lambda found: sum(found) == 6)
        links[2].loss = 1
        await until_cut_off(tier, C)

        problem = await until_problem(tier[0], "brokers_split")
        assert problem["text"].startswith(f"{C}:1883 does not exchange messages with {A}:1883 and {B}:1883 since ")
        assert problem["level"] == "error"
        assert "does not exchange messages with" in await tier[1].command("pools")
        client = (await tier[1].query("clients", "--endpoint", f"{C}:1883"))["clients"][0]["client_id"]
        assert "does not exchange messages with" in await tier[1].command("why", client)
        assert await tier[2].metric("pool_split") == await tier[2].metric("endpoint_cut_off", endpoint=f"{C}:1883") == 1

        await devices.join(12)
        await tier[0].command("level")
        assert (await eventually(lambda: counts(tier[0]), lambda found: sum(found) == 18))[2] == stranded

        links[2].loss = 0
        for member in tier:
            await until_up(member, 3)
        await eventually(lambda: problems(tier[0]), lambda found: found == [])


@pytest.mark.timed
@pytest.mark.parametrize("holds", ["", HOLDS], ids=["by default", "with holds"])
async def test_empty_after_moves_the_clients_while_the_others_have_room(bed, holds):
    _, links = await cluster(bed, A, B, C)
    text = holds + config(A, B, C, routing=', empty_after = "1s"')
    tier = await bed.tier(text.replace("endpoints =", "max_connections = 4\nendpoints ="))
    async with subscribers(tier) as devices:
        await devices.attach_application(Target(C, 1883))
        for member in tier:
            await until_up(member, 3)
        await devices.join(9)
        links[2].loss = 1
        await until_endpoint(tier[0], C, lambda view: "not emptied: max_connections" in view["why"])
        await throughout(3, lambda: devices.connects == 9)

        # Unlike a reload, an order changes the limit of all instances at once.
        await tier[0].command("max", f"{A}:1883", "9")
        await eventually(lambda: counts(tier[0]), lambda found: found[2] == 0 and sum(found) == 9)
        moved = await eventually(lambda: devices.connects - 9, lambda count: count == 3)
        held = moved if holds else 0
        await eventually(lambda: ended_holds(tier, "released"), lambda count: count == held)
        await eventually(lambda: devices.wills == moved - held)
        await throughout(1, lambda: devices.wills == moved - held)


@pytest.mark.timed
async def test_a_new_broker_gets_clients_only_once_it_has_joined(bed):
    await cluster(bed, A, B)
    _, link = await bridged(bed, C, HUB)
    link.loss = 1
    await bridged(bed, D, HUB)
    lb = await bed.tidegate(config(A, B))
    async with subscribers([lb]) as devices:
        await devices.join(4)
        await asyncio.sleep(2 * ROUND_S)
        configure(lb, config(A, B, C, D))
        await lb.command("reload")
        for _ in range(50):
            await devices.join(1)
            await asyncio.sleep(0.1)
        assert await counts(lb) == [18, 18, 0, 18]
        assert (await until_problem(lb, "brokers_split"))["level"] == "warn"


@pytest.mark.timed
async def test_a_bridge_in_one_direction_is_a_split(bed):
    await cluster(bed, A, B)
    await bridged(bed, C, HUB, direction="out")
    tier = await bed.tier(config(A, B, C))
    await until_cut_off(tier, C)
    async with subscribers(tier) as devices:
        await devices.attach_application(Target(A, 1883))
        await devices.join(6)
        devices.publish()
        await eventually(devices.missed, lambda missed: missed == 0)


@pytest.mark.timed
@pytest.mark.parametrize(("forbidden", "expected"), [((C,), [5, 5, 0]), ((A, B, C), [4, 4, 4])])
async def test_a_forbidden_topic_is_reported_and_keeps_clients_away_only_if_the_others_allow_it(bed, forbidden, expected):
    rules = bed.write("rules", "topic readwrite news/#\ntopic readwrite wills/#\n")
    await bed.mosquitto(HUB)
    for host in (A, B, C):
        await bridged(bed, host, HUB, settings=(f"acl_file {rules}",) if host in forbidden else ())
    tier = await bed.tier(config(A, B, C))
    for member in tier:
        problem = await until_problem(member, "routing_probe_refused")
        await eventually(member.endpoints, lambda views: [view["state"] == "up" for view in views] == [count > 0 for count in expected])
    assert problem["level"] == "warn" and f"publish and subscribe to {PROBE_TOPIC}/#" in problem["advice"]
    async with subscribers(tier) as devices:
        await devices.join(sum(expected))
        await until_counts(tier, expected)


@pytest.mark.timed
async def test_a_refused_login_is_reported(bed):
    await cluster(bed, A, B, settings=("allow_anonymous false",))
    lb = await bed.tidegate(config(A, B))
    assert "its login is refused" in (await until_problem(lb, "routing_probe_refused"))["text"]
    await until_up(lb, 2)


@pytest.mark.timed
async def test_independent_brokers_are_only_reported(bed):
    await bed.mosquittos(A, B, C)
    tier = await bed.tier(config(A, B, C))
    async with subscribers(tier) as devices:
        assert "form 3 groups" in (await until_problem(tier[0], "brokers_split"))["text"]
        await devices.join(9)
        await until_counts(tier, [3, 3, 3])
        await throughout(4 * ROUND_S, tier[0].endpoints, lambda views: all(view["state"] == "up" for view in views))


@pytest.mark.timed
async def test_a_tie_is_only_reported(bed):
    await bed.mosquittos(HUB, OTHER_HUB)
    for host, hub in ((A, HUB), (B, HUB), (C, OTHER_HUB), (D, OTHER_HUB)):
        await bridged(bed, host, hub)
    tier = await bed.tier(config(A, B, C, D))
    assert "form 2 groups" in (await until_problem(tier[0], "brokers_split"))["text"]
    await throughout(4 * ROUND_S, tier[0].endpoints, lambda views: all(view["state"] == "up" for view in views))


@pytest.mark.timed
async def test_a_broker_that_hangs_is_no_split(bed):
    brokers, _ = await cluster(bed, A, B, C)
    tier = await bed.tier(config(A, B, C, routing=', empty_after = "0s"'))
    async with subscribers(tier) as devices:
        await devices.join(9)
        await asyncio.sleep(2 * ROUND_S)
        brokers[2].stall(6 * ROUND_S)
        await throughout(10 * ROUND_S, lambda: problems(tier[0]), lambda found: found == [])
        assert devices.connects == 9


@pytest.mark.timed
@pytest.mark.parametrize("loss", [0, 0.05])
async def test_a_busy_cluster_shows_no_problem_even_if_probes_are_lost(bed, loss):
    """ROUTING_SOAK_S runs it for longer, with the default interval."""
    soak_s = int(os.environ.get("ROUTING_SOAK_S", "0"))
    _, links = await cluster(bed, A, B, C)
    for link in links:
        link.probe_loss = loss
    tier = await bed.tier(config(A, B, C, routing=', empty_after = "0s"', interval_s=5 if soak_s else ROUND_S))
    async with subscribers(tier) as devices:
        await devices.attach_application(Target(A, 1883))
        await devices.join(30)

        async def publish_and_look():
            devices.publish()
            return await problems(tier[0])

        await throughout(soak_s or 20, publish_and_look, lambda found: found == [])
        await eventually(devices.missed, lambda missed: missed == 0)
        lost = sum(link.lost for link in links)
        print(f"{devices.due()} deliveries, {devices.connects} connects of 30 clients, {lost} probes lost")
        assert devices.connects == 30 and (lost > 0) == (loss > 0)
    for member in tier:
        assert "does not exchange" not in member.process.output()
