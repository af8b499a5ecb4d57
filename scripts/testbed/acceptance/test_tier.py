"""The main job, for the quick gate: three instances with TLS in front of three mosquitto. Each step waits for a condition."""

import itertools
import signal

from ..crowd import Crowd
from ..process import run
from ..stream import Target
from .bed import TIER, A, B, C, established, eventually, until_endpoint, until_up

CONFIG = """
drain = { delay = "0s", grace = "0s" }
[[listeners]]
bind = "$host:8883"
tls = { cert = "listener.pem", key = "listener.key" }
[pools.brokers]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]
"""


async def until_counted(members, total):
    for member in members:
        await eventually(member.endpoints, lambda endpoints: sum(each["cluster_connections"] for each in endpoints) == total)


async def until_brokers_have(counts):
    """Asks the kernel, which for a moment also counts the connection of a probe."""
    for host, count in zip((A, B, C), counts, strict=True):
        await eventually(lambda: established(f"src {host} and sport = :1883"), lambda found: found == count)


async def test_a_tier_makes_one_decision_carries_messages_and_outlives_a_broker_and_a_member(bed, ca):
    brokers = await bed.mosquittos(A, B, C)
    tier = await bed.tier(CONFIG)
    for member in tier:
        await until_up(member, 3)
    crowds = [Crowd(Target(host, 8883, ca.client())) for host in TIER]

    # With one client each, instances that decide by themselves could all choose the same broker.
    for total, crowd in zip(range(1, 13), itertools.cycle(crowds)):
        await crowd.join(1)
        await until_counted(tier, total)
        if total % 3 == 0:
            await until_brokers_have([total // 3] * 3)

    # The brokers are independent, so each gets the message.
    for host in (A, B, C):
        await run("mosquitto_pub", "-h", host, "-t", "down", "-r", "-q", "1", "-m", "to a device")
    device = ["-p", "8883", "--cafile", str(ca.certificate), "-q", "1"]
    assert (await run("mosquitto_sub", "-h", TIER[0], *device, "-t", "down", "-C", "1")).strip() == "to a device"

    await tier[0].command("drain", f"{A}:1883")
    await until_endpoint(tier[1], A, lambda view: not view["eligible"])
    brokers[1].kill()
    await eventually(lambda: sum(crowd.lost for crowd in crowds), lambda lost: lost == 4)
    await run("mosquitto_pub", "-h", TIER[1], *device, "-t", "up", "-r", "-m", "from a device")
    assert (await run("mosquitto_sub", "-h", C, "-t", "up", "-C", "1")).strip() == "from a device"

    await crowds[2].leave()
    tier[2].process.send_signal(signal.SIGTERM)
    await tier[2].process.ended()
    assert tier[2].process.exit_code == 0
    await eventually(lambda: tier[0].get("status"), lambda status: status["members"] == 2)
    for crowd in crowds:
        await crowd.leave()
        assert not crowd.failures
    await until_counted(tier[:2], 0)
