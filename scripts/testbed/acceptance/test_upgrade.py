"""Upgrades under load refuse no client, close no connection and lose no message. A failed upgrade leaves the old process serving."""

import asyncio
import time

import pytest

from ..crowd import Crowd
from ..stream import Target
from .bed import CLUSTER, LB, TIER, A, B, configure, eventually, start, until_up
from .traffic import TALK_EVERY_S, Traffic, talkers

POOL = """
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883"]
health = { interval = "1s" }
"""
CONFIG = f"""
instance.workers = 2
instance.handover = "lb.sock"
log.access = "errors"
[[listeners]]
name = "mqtt"
bind = "$host:1883"
pool = "emqx"
[[listeners]]
name = "mqtts"
bind = "$host:8883"
pool = "emqx"
tls = {{ cert = "listener.pem", key = "listener.key" }}
[[listeners]]
name = "ws"
bind = "$host:8083"
protocol = "mqtt-ws"
pool = "emqx"
{POOL}"""


@pytest.fixture
async def lb(bed, ca):
    await bed.mosquittos(A, B)
    (lb,) = await bed.tier(CONFIG, hosts=(LB,))
    await until_up(lb, 2)
    return lb


@pytest.fixture
async def traffic(ca, lb, quick):
    traffic = await Traffic.begin(ca, quick)
    framed = traffic.crowds["talking over WebSocket"] = talkers(Target(LB, 8083, ws_path="/mqtt"), "framed")
    await framed.join(20 if quick else 100, TALK_EVERY_S)
    return traffic


async def tier_connections(witness):
    return sum(member["connections"] for member in (await witness.get("members"))["members"])


async def talkers_without_tls(lb):
    """Counts those of the latest process."""
    clients = (await lb.query("clients", "--here", "--limit", "10000"))["clients"]
    return sum(client["client_id"].startswith(("plain-", "framed-")) for client in clients)


async def history_points(lb):
    history = await lb.get("history?span=10m&points=60")
    return sum(point is not None for instance in history["instances"][:1] for point in instance["connections"])


async def sample(witness, counts):
    while True:
        counts.append(await tier_connections(witness))
        await asyncio.sleep(0.05)


@pytest.mark.long
@pytest.mark.timed
async def test_ten_upgrades_harm_nobody(bed, lb, traffic):
    framed = len(traffic.crowds["talking over WebSocket"].waits_s)
    staying = 2 * traffic.talkers_each + framed
    witness = bed.instance("witness", TIER[1])
    configure(witness, f'{CLUSTER}[[listeners]]\nbind = "$host:1883"{POOL}')
    await start(witness)
    await eventually(lambda: tier_connections(witness), lambda count: count >= staying + traffic.per_second / 2)
    # The history gets its first point after ten seconds.
    await eventually(lambda: history_points(lb))
    counts = []
    sampling = asyncio.create_task(sample(witness, counts))

    for _ in range(10):
        begin = time.monotonic()
        await start(lb)
        print(f"an upgrade took {time.monotonic() - begin:.2f} s")
        # Connections only move to the next process. Those that have not moved when that one is replaced would stay behind.
        await eventually(lambda: talkers_without_tls(lb), lambda count: count == traffic.talkers_each + framed)
        await traffic.goes_on()

    # The first process stays for its clients with TLS.
    await eventually(lambda: [process.exit_code for process in lb.processes[1:-1]], lambda codes: codes == [0] * 9)
    assert not sampling.done(), sampling.exception()
    sampling.cancel()
    # The tier counts each connection once. Both processes report one that moves, and not at the same moment, so a count has to last.
    lasting = list(zip(counts, counts[1:], counts[2:]))
    assert min(map(max, lasting)) >= staying
    # The end of a connection takes a moment to be reported.
    assert max(map(min, lasting)) <= sum(crowd.most_open for crowd in traffic.crowds.values()) + 0.4 * traffic.per_second

    # By itself, the last process would have one point for each full ten seconds of its uptime.
    assert await history_points(lb) > (await lb.get("status"))["uptime_s"] // 10
    assert not await traffic.harm()


@pytest.mark.timed
async def test_a_failed_upgrade_harms_nobody(lb, traffic):
    good = lb.config.read_text()
    for old, new, message in (('pool = "emqx"', 'pool = "emq"', "no such pool"), ('"lb-0"', '"other"', "with the same name")):
        lb.write_config(good.replace(old, new))
        process = lb.spawn()
        await process.ended()
        assert process.exit_code != 0
        assert message in process.output()
    lb.write_config(good)

    # The time decides in which step of its start a process is killed.
    for after_s in (0.005, 0.01, 0.02, 0.03):
        process = lb.spawn()
        time.sleep(after_s)  # noqa: ASYNC251 - the event loop may be late, and the process would have taken over by then
        process.kill()
        await eventually(lb.is_alive)
        await traffic.goes_on()
    assert not await traffic.harm()


async def test_an_instance_starts_again_after_its_new_process_was_killed(ca, lb):
    await Crowd(Target(LB, 8883, ca.client())).join(1)
    (await start(lb)).kill()
    with pytest.raises(OSError):
        await lb.is_alive()

    await start(lb)
    await eventually(lb.is_ready)
