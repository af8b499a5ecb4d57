"""Brokers fail while 200 clients a second connect, and no new client notices."""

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
async def test_a_killed_broker_costs_no_client_its_connect(bed, quick):
    *_, victim = await bed.mosquittos(A, B, C)
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 3)
    crowd = Crowd(Target(LB))
    crowd.arrive(per_second=200, stay_s=1)
    await until_endpoint(lb, C, lambda view: view["own_connections"] >= 40)

    victim.kill()
    await until_endpoint(lb, C, lambda view: not view["eligible"])
    await victim.start()
    await until_endpoint(lb, C, lambda view: view["own_connections"] > 0)

    await eventually(lambda: len(crowd.waits_s) >= (1600 if quick else 3000))
    await crowd.leave()
    print(crowd)
    assert not crowd.failures


@pytest.mark.parametrize(
    ("refusal", "version"),
    [
        pytest.param(0, Version.V5, id="closes at once"),
        pytest.param(QUOTA_EXCEEDED, Version.V5, id="CONNACK 0x97"),
        pytest.param(QUOTA_EXCEEDED, Version.V3_1_1, id="return code 3", marks=pytest.mark.full),
    ],
)
@pytest.mark.timed
async def test_a_broker_that_refuses_is_ejected_until_it_accepts_again(bed, refusal, version):
    await bed.mosquittos(A, B)
    fake = await bed.fake(FakeBroker(C))
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 3)

    fake.refusal, fake.closes_at_once = refusal, not refusal
    crowd = Crowd(Target(LB), version=version)
    crowd.arrive(per_second=200, stay_s=1)
    ejected = await until_endpoint(lb, C, lambda view: view["state"] in ("ejected", "full", "half_open"))
    print(ejected["why"])
    # Longer than an ejection, so that there is a trial.
    await throughout(3, lambda: endpoint(lb, C), lambda view: view["state"] != "up")

    fake.refusal, fake.closes_at_once = 0, False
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
