"""The main job, for the quick gate: three instances with TLS in front of three mosquitto. Each step waits for a condition.

It names no port, because the quick gate runs it in the network of the machine.
"""

import itertools
import secrets
import signal

from ..crowd import Crowd
from ..process import run
from ..stream import Target
from .bed import TIER, A, B, C, established, eventually, until_endpoint, until_up

CONFIG = """
admin.token_file = "admin.token"
drain = {{ delay = "0s", grace = "0s" }}
[[listeners]]
bind = "$host:{tls_port}"
tls = {{ cert = "listener.pem", key = "listener.key" }}
[pools.brokers]
endpoints = ["127.0.0.21:{broker_port}", "127.0.0.22:{broker_port}", "127.0.0.23:{broker_port}"]
"""


async def until_counted(members, total):
    for member in members:
        await eventually(member.endpoints, lambda endpoints: sum(each["cluster_connections"] for each in endpoints) == total)


async def until_brokers_have(port: int, counts: list[int]) -> None:
    """Asks the kernel, which for a moment also counts the connection of a probe."""
    for host, count in zip((A, B, C), counts, strict=True):
        await eventually(lambda: established(f"src {host} and sport = :{port}"), lambda found: found == count)


async def test_a_tier_makes_one_decision_carries_messages_and_outlives_a_broker_and_a_member(bed, ca):
    bed.avoid_usual_ports()
    tls_port = bed.free_port()
    brokers = await bed.mosquittos(A, B, C)
    # The files for arm64 take this test under qemu-user. There, an instance cannot find its caller's user, and so demands a token.
    token_file = bed.folder / "admin.token"
    token_file.touch(0o600)
    token_file.write_text(secrets.token_hex())
    tier = await bed.tier(CONFIG.format(tls_port=tls_port, broker_port=bed.broker_port), token_file=token_file)
    for member in tier:
        await until_up(member, 3)
    crowds = [Crowd(Target(host, tls_port, ca.client())) for host in TIER]

    # With one client each, instances that decide by themselves could all choose the same broker.
    for total, crowd in zip(range(1, 13), itertools.cycle(crowds)):
        await crowd.join(1)
        await until_counted(tier, total)
        if total % 3 == 0:
            await until_brokers_have(bed.broker_port, [total // 3] * 3)

    # The brokers are independent, so each gets the message.
    direct = ["-p", str(bed.broker_port)]
    for host in (A, B, C):
        await run("mosquitto_pub", "-h", host, *direct, "-t", "down", "-r", "-q", "1", "-m", "to a device")
    device = ["-p", str(tls_port), "--cafile", str(ca.certificate), "-q", "1"]
    assert (await run("mosquitto_sub", "-h", TIER[0], *device, "-t", "down", "-C", "1")).strip() == "to a device"

    await tier[0].command("drain", f"{A}:{bed.broker_port}")
    await until_endpoint(tier[1], A, lambda view: not view["eligible"])
    brokers[1].kill()
    await eventually(lambda: sum(crowd.lost for crowd in crowds), lambda lost: lost == 4)
    await run("mosquitto_pub", "-h", TIER[1], *device, "-t", "up", "-r", "-m", "from a device")
    assert (await run("mosquitto_sub", "-h", C, *direct, "-t", "up", "-C", "1")).strip() == "from a device"

    await crowds[2].leave()
    tier[2].process.send_signal(signal.SIGTERM)
    await tier[2].process.ended()
    assert tier[2].process.exit_code == 0
    await eventually(lambda: tier[0].get("status"), lambda status: status["members"] == 2)
    for crowd in crowds:
        await crowd.leave()
        assert not crowd.failures
    await until_counted(tier[:2], 0)
