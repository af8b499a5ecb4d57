"""A broker is ejected during a short outage, and stays in service once it is back."""

import asyncio

import pytest

from .. import firewall
from ..crowd import Crowd
from ..process import run
from ..runs import NAMESPACE_VARIABLE
from ..stream import Target
from .bed import LB, A, B, endpoint, eventually, throughout, until_endpoint, until_up

# The ejection and the trial have to fit into `connect_timeout`. Health checks end the ejection soon, and never call the broker down.
CONFIG = """
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883"]
connect_timeout = "6s"
health = { interval = "500ms", fall = 20 }
"""
# Half of them go to each broker, which is well above the five failures that eject one.
CLIENTS = 30


@pytest.mark.timed
async def test_connects_that_time_out_after_a_short_outage_do_not_eject_the_broker_again(bed, has_namespace, monkeypatch):
    if not has_namespace:
        pytest.skip("firewall rules need the right to a network namespace")
    monkeypatch.setenv(NAMESPACE_VARIABLE, "yes")
    victim, _ = await bed.mosquittos(A, B)
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 2)
    crowd = Crowd(Target(LB))

    async with firewall.filtering(*firewall.cut_broker(A)):
        early = asyncio.create_task(crowd.join(CLIENTS))
        ports = await eventually(connecting_ports, lambda ports: len(ports) + len(crowd.waits_s) >= CLIENTS)
        # As if the outage had also taken their last SYN. So the test does not depend on when the kernel repeats one.
        await firewall.add(f"ip daddr {A} tcp sport {{ {', '.join(ports)} }} drop")
    # Refused connects eject it at once, while the early ones still wait.
    victim.kill()
    await crowd.join(CLIENTS)
    await until_endpoint(lb, A, lambda view: view["state"] == "ejected")

    await victim.start()
    await until_endpoint(lb, A, lambda view: view["state"] == "half_open")
    await crowd.join(CLIENTS)
    await until_up(lb, 2)
    assert not early.done(), "the connects have timed out before the broker was back"

    await early
    await throughout(1, lambda: lb.metric("endpoint_ejections_total"), lambda ejections: ejections == 1)
    assert (await endpoint(lb, A))["state"] == "up"
    await crowd.leave()
    assert not crowd.harm


async def connecting_ports() -> list[str]:
    """Returns the source ports of the unanswered connects to A."""
    sockets = await run("ss", "-Htn", "state", "syn-sent", f"dst {A}")
    return [line.split()[2].rpartition(":")[2] for line in sockets.splitlines()]
