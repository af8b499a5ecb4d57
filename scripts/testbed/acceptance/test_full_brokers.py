"""Most brokers are full, and the clients still get in. `testbed.sh compare` plays the other faults of brokers."""

import pytest

from ..crowd import Crowd
from ..fake_broker import FakeBroker
from ..stream import Target
from .bed import HAPROXY_DEFAULTS, LB, PROXY, A, B, C, D, eventually, until_up

QUOTA_EXCEEDED = 0x97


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
