"""Threads without a job sleep, and wake when they get one. A busy machine can only make them wake less often."""

import asyncio
import re
from pathlib import Path

from ..crowd import Crowd
from ..stream import Target
from .bed import LB, A, B, eventually, until_up

CONFIG = """
instance.workers = 2
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883"]
on_down = "close"
"""
THREADS = ("tidegate-0", "tidegate-1", "tidegate-closer")


async def wakeups(instance):
    """Returns how often each of the threads wakes in two seconds."""

    def counts():
        statuses = [(task / "status").read_text() for task in Path(f"/proc/{instance.process.pid}/task").iterdir()]
        return {status.split()[1]: int(re.search(r"\nvoluntary_ctxt_switches:\s+(\d+)", status)[1]) for status in statuses}

    before = counts()
    await asyncio.sleep(2)
    return {name: counts()[name] - before[name] for name in THREADS}


async def test_workers_and_closer_sleep_beside_idle_clients_until_a_broker_is_down(bed):
    brokers = await bed.mosquittos(A, B)
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 2)
    await Crowd(Target(LB, 1883)).join(6)
    await eventually(lambda: wakeups(lb), lambda counts: not any(counts.values()))

    # The clocks of the workers stand, but the idle time of their clients goes on.
    clients = (await lb.get("clients"))["clients"]
    assert len(clients) == 6
    assert all(client["quiet_s"] >= 1 for client in clients), clients

    brokers[0].kill()
    await eventually(lambda: wakeups(lb), lambda counts: counts["tidegate-closer"] >= 4)
