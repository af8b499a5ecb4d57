"""More clients at once than a worker can sign for, or the brokers can log in, before they give up."""

import asyncio
import contextlib
import os
import socket
import ssl

import pytest

from ..crowd import Crowd
from ..fake_broker import FakeBroker
from ..loadgen import Load
from ..process import run
from ..stream import TLS_CONTEXT, Target
from .bed import LB, A, B, C, D, eventually, until_up

pytestmark = [pytest.mark.timed, pytest.mark.alone]

COSTLY = f"""
[[listeners]]
bind = "$host:8883"
tls = {{ cert = "costly.pem", key = "costly.key" }}
[pools.brokers]
endpoints = ["{D}:1883"]
"""
# Logins that wait in a queue need `pending_max`; see docs/storms-and-bans.md.
LIMITED = f"""
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["{A}:1883", "{B}:1883", "{C}:1883"]
pending_max = 64
"""


@pytest.fixture
def load(bed):
    """Clients, and a quick broker at D."""
    load = Load([f"{D}:1883"], min(os.sched_getaffinity(0)))
    bed.cleanup.callback(load.end)
    return load


async def with_costly_key(bed, settings):
    files = ["-keyout", f"{bed.folder}/costly.key", "-out", f"{bed.folder}/costly.pem"]
    await run("openssl", "req", "-x509", "-newkey", "rsa:4096", "-nodes", "-subj", "/CN=localhost", *files)
    lb = await bed.tidegate(settings + COSTLY)
    await until_up(lb, 1)
    return lb


def start_storm(load, lb, **parameters):
    return asyncio.create_task(asyncio.to_thread(load.request, "impatient", pids=lb.process.pid, **parameters))


async def storm_problems(lb):
    return [one for one in (await lb.get("problems"))["problems"] if one["cause"] == "storm"]


def hello():
    written = ssl.MemoryBIO()
    with contextlib.suppress(ssl.SSLWantReadError):
        TLS_CONTEXT.wrap_bio(ssl.MemoryBIO(), written).do_handshake()
    return written.read()


async def test_all_impatient_clients_get_their_handshake(bed, load):
    clients = 6000
    lb = await with_costly_key(bed, "instance.workers = 1")

    storm = start_storm(load, lb, target=f"{LB}:8883", tls="full", connections=clients, patience=2, seconds=120)
    [problem] = await eventually(lambda: storm_problems(lb), lambda found: found and "and 0 get in" not in found[0]["text"])
    print(problem)
    assert "wait for their TLS handshakes" in problem["text"]
    assert await lb.metric("tls_handshakes_waiting") > 0

    result = await storm
    wasted = await lb.metric("tls_handshakes_wasted_total")
    print(f"{result['units']} in after {result['took_s']:.1f} s and {result['attempts']} attempts, {wasted} handshakes wasted")
    assert result["units"] == clients < result["attempts"]
    assert wasted < 0.3 * clients
    assert await lb.metric("tls_handshakes_waiting") == 0
    await eventually(lambda: storm_problems(lb), lambda found: not found)


@pytest.mark.parametrize("workers", [1, 2])
async def test_the_oldest_hello_makes_room_in_a_full_instance(bed, load, workers):
    lb = await with_costly_key(bed, f"instance.workers = {workers}\nlimits.max_connections = {2500 * workers}")
    mute = hello()
    for _ in range(3500 * workers):
        bed.cleanup.enter_context(socket.create_connection((LB, 8883))).sendall(mute)

    # The others would keep it waiting for the ten seconds of their timeout.
    crowd = Crowd(Target(LB, 8883, TLS_CONTEXT), timeout_s=5)
    await crowd.join(1)
    assert not crowd.failures
    assert await lb.metric("connections_closed_total", reason="connection_limit") > 0


async def test_with_pending_max_all_impatient_clients_get_their_login_and_the_brokers_end_level(bed, load, quick):
    clients, patience_s = (2400, 5) if quick else (6000, 10)
    brokers = [await bed.fake(FakeBroker(host, connects_per_second=50)) for host in (A, B, C)]
    lb = await bed.tidegate(LIMITED)
    await until_up(lb, 3)

    work_s = clients / 150
    storm = start_storm(load, lb, target=f"{LB}:1883", tls="off", connections=clients, patience=patience_s, seconds=4 * work_s)
    [problem] = await eventually(lambda: storm_problems(lb), within_s=3 * patience_s)
    print(problem)
    assert "wait for the brokers to log them in" in problem["text"]

    # The clients close when all are in.
    joined = []
    while not storm.done():
        joined = max(joined, [one["own_connections"] - one["own_pending"] for one in await lb.endpoints()], key=sum)
        await asyncio.sleep(0.05)
    result = storm.result()
    logins = sum(broker.accepted for broker in brokers)
    print(f"{result['units']} in after {result['took_s'] / work_s:.2f} times the work and {logins} logins: {joined}")
    assert result["units"] == clients
    assert max(joined) - min(joined) <= clients / 100
