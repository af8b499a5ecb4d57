"""A broker is down. `on_down = "close"` closes its connections only if its host acknowledges nothing on them."""

import asyncio
import bisect
import statistics
import time

import pytest

from .. import firewall
from ..connection import Connection
from ..crowd import Crowd
from ..mqtt import Connect, Message
from ..process import SETUP_TIMEOUT_S, run
from ..runs import NAMESPACE_VARIABLE
from ..stream import Target
from .bed import LB, A, B, established, eventually, throughout, until_endpoint, until_up

CLOSING = """
log.access = "off"
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883"]
on_down = "close"
"""
# The defaults of `on_down_grace` and `drain.rate`.
GRACE_S, RATE = 10, 500
# The brake of docs/operations.md closes so many clients first, and waits so long for them. Those of a crowd never come back.
FIRST_CLIENTS, BRAKE_S = 3, 3

SHORT_GRACE_S = 1
BRISK = CLOSING + f'on_down_grace = "{SHORT_GRACE_S}s"\nhealth = {{ interval = "500ms" }}\n'
# Several graces, because one acknowledgement must not vouch for more than its own.
KEPT_S = 5 * SHORT_GRACE_S
CLIENTS = 10


@pytest.fixture(autouse=True)
def may_filter(has_namespace, monkeypatch):
    if not has_namespace:
        pytest.skip("firewall rules need the right to a network namespace")
    monkeypatch.setenv(NAMESPACE_VARIABLE, "yes")


async def with_only_the_victim(bed, config):
    """Returns the instance, and the broker at A. New clients go there until `offer_the_other_broker`."""
    victim, _ = await bed.mosquittos(A, B)
    lb = await bed.tidegate(config)
    await until_up(lb, 2)
    await lb.command("drain", f"{B}:1883")
    await until_endpoint(lb, B, lambda view: not view["eligible"])
    return lb, victim


async def offer_the_other_broker(lb):
    await lb.command("undrain", f"{B}:1883")
    await until_up(lb, 2)


async def assert_kept_while_down(lb, count):
    """Rejects new connections to the victim, and asserts that those that it has stay."""
    await offer_the_other_broker(lb)
    await firewall.add(firewall.refuse_connections([A]))
    await until_endpoint(lb, A, lambda view: view["state"] == "down")
    await throughout(KEPT_S, lambda: established(f"src {LB} and sport = :1883"), lambda clients: clients == count)


async def assert_closed_once_silent(lb, count, within_s=SETUP_TIMEOUT_S):
    await firewall.add(*firewall.cut_broker(A))
    await eventually(lambda: lb.metric("connections_closed_total", reason="endpoint_down"), lambda closed: closed == count, within_s)


@pytest.mark.parametrize("is_frozen", [False, True], ids=["serving", "frozen"])
async def test_a_broker_that_takes_no_connections_keeps_its_clients_until_its_host_is_silent(bed, is_frozen):
    lb, victim = await with_only_the_victim(bed, BRISK)
    idle, talking = Crowd(Target(LB)), Crowd(Target(LB))
    await idle.join(CLIENTS)
    await talking.join(CLIENTS, talks_every_s=0.3)

    if is_frozen:
        victim.stall()
    await assert_kept_while_down(lb, 2 * CLIENTS)
    if not is_frozen:
        sent = talking.sent
        await eventually(lambda: len(talking.echoes_s) > sent)

    await assert_closed_once_silent(lb, 2 * CLIENTS)
    await eventually(lambda: (idle.lost, talking.lost), lambda lost: lost == (CLIENTS, CLIENTS))


@pytest.mark.long
@pytest.mark.timed
async def test_a_broker_with_a_closed_window_keeps_its_clients_until_its_host_is_silent(bed):
    async def closed_windows():
        return (await run("ss", "-Htno", "state", "established", f"dst {A}")).count("timer:(persist")

    lb, victim = await with_only_the_victim(bed, BRISK)
    publishers = [await Connection.open(await Target(LB).open(), Connect(f"camera-{number}", keep_alive_s=60)) for number in range(CLIENTS)]
    for publisher in publishers:
        bed.cleanup.callback(publisher.close)

    victim.stall()
    for publisher in publishers:
        publisher.publish(Message("pictures", bytes(2_000_000)))
    await eventually(closed_windows, lambda count: count == CLIENTS)
    await assert_kept_while_down(lb, CLIENTS)
    assert await closed_windows() == CLIENTS

    # The kernel doubles the pause between its probes of a closed window, and two of them have to stay unanswered.
    await assert_closed_once_silent(lb, CLIENTS, within_s=70)


@pytest.mark.alone
@pytest.mark.timed
async def test_the_idle_clients_of_a_vanished_host_are_closed_after_one_grace_and_at_the_drain_rate(bed, quick):
    count = 1500 if quick else 5000
    lb, _ = await with_only_the_victim(bed, CLOSING)
    crowd = Crowd(Target(LB))
    await crowd.join(count)
    assert not crowd.failures
    await offer_the_other_broker(lb)

    await firewall.add(*firewall.cut_broker(A))
    vanished_at = time.monotonic()
    await until_endpoint(lb, A, lambda view: view["state"] == "down")
    down_at = time.monotonic()
    await asyncio.sleep(GRACE_S)
    await eventually(lambda: crowd.lost, lambda lost: lost == count)

    times_s = [at - down_at for at in crowd.lost_at]
    first_s, last_s = times_s[0], times_s[-1]
    most = max(bisect.bisect_left(times_s, each + 1) - index for index, each in enumerate(times_s))
    print(
        f"\n{count} clients; down {down_at - vanished_at:.1f} s after the host vanished. From then on, the first is closed after "
        f"{first_s:.1f} s, the median after {statistics.median(times_s):.1f} s, the last after {last_s:.1f} s; at most {most} in a second"
    )
    assert await lb.metric("connections_closed_total", reason="endpoint_down") == count
    assert crowd.lost_at[0] - vanished_at >= GRACE_S
    assert first_s <= GRACE_S + 1.5
    assert times_s[FIRST_CLIENTS] - first_s == pytest.approx(BRAKE_S, abs=0.5)
    assert last_s - times_s[FIRST_CLIENTS] <= 1.1 * count / RATE + 0.5
    assert most <= 1.25 * RATE
