"""Brokers are full, and the clients still get in. `testbed.sh compare` plays the other faults of brokers."""

import pytest

from ..crowd import Crowd
from ..fake_broker import FakeBroker
from ..mqtt import Version
from ..stream import Target
from .bed import HAPROXY_DEFAULTS, LB, PROXY, A, B, C, D, endpoint, eventually, throughout, until_endpoint, until_up

CONFIG = """
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]
health = { probe = "tcp", interval = "1s", timeout = "500ms" }
outlier = { ejection = "2s", ejection_max = "4s" }
"""
QUOTA_EXCEEDED = 0x97


@pytest.mark.timed
async def test_a_broker_that_refuses_is_ejected_until_it_accepts_again(bed):
    await bed.mosquittos(A, B)
    fake = await bed.fake(FakeBroker(C))
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 3)

    fake.refusal = QUOTA_EXCEEDED
    crowd = Crowd(Target(LB), version=Version.V5)
    crowd.arrive(per_second=200, stay_s=1)
    ejected = await until_endpoint(lb, C, lambda view: view["state"] in ("ejected", "full", "half_open"))
    print(ejected["why"])
    # Longer than an ejection, so that there is a trial.
    await throughout(3, lambda: endpoint(lb, C), lambda view: view["state"] != "up")

    fake.refusal = 0
    await eventually(lambda: fake.accepted >= 100)
    await crowd.leave()
    print(f"{crowd}, {await lb.metric('connect_retries_total')} retries")
    assert not crowd.failures


@pytest.mark.parametrize(
    ("refusal", "failures_max"),
    [
        pytest.param(0, 0, id="closes at once"),
        # A client gets two brokers, and nothing tells the first one which of the other three has room.
        pytest.param(QUOTA_EXCEEDED, 1, id="CONNACK 0x97"),
    ],
)
@pytest.mark.timed
async def test_clients_get_in_at_their_first_attempt_when_three_of_four_brokers_are_full(bed, refusal, failures_max):
    full = [await bed.fake(FakeBroker(host)) for host in (A, B, C)]
    await bed.mosquitto(D)
    endpoints = [f"{host}:1883" for host in (A, B, C, D)]
    lb = await bed.tidegate(f'[[listeners]]\nbind = "$host:1883"\n[pools.brokers]\nendpoints = {endpoints}\n')
    servers = "".join(f"    server s{index} {address} check\n" for index, address in enumerate(endpoints))
    await bed.haproxy(f"{HAPROXY_DEFAULTS}listen mqtt\n    bind {PROXY}:1883\n    balance leastconn\n{servers}", 1883)
    await until_up(lb, 4)

    for broker in full:
        broker.refusal, broker.closes_at_once = refusal, not refusal
    ours, theirs = Crowd(Target(LB)), Crowd(Target(PROXY))
    for crowd in ours, theirs:
        crowd.arrive(per_second=50, stay_s=60, count=500)
    await eventually(lambda: all(len(crowd.waits_s) + crowd.failures.total() == 500 for crowd in (ours, theirs)))
    print(f"tidegate: {ours}\nHAProxy: {theirs}")
    assert ours.failures.total() <= failures_max < theirs.failures.total()
