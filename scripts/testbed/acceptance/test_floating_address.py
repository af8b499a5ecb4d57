"""A floating address (deploy/keepalived) moves when its instance is killed, hangs or drains. Each instance has a network namespace."""

import asyncio
import itertools
import os
import re
import signal
import time

import pytest

from ..connection import Connection
from ..instance import binary
from ..mqtt import Connect
from ..process import run
from ..stream import Target
from .bed import REPOSITORY, eventually, start

pytestmark = pytest.mark.full

BRIDGE, FLOATING = "10.77.0.1", "10.77.0.100"
HOSTS = ("10.77.0.11", "10.77.0.12", "10.77.0.13")
CONFIG = f"""
drain.delay = "3s"
[[listeners]]
bind = "0.0.0.0:1883"
[pools.brokers]
endpoints = ["{BRIDGE}:1883"]
health = {{ interval = "500ms" }}
"""


class Machine:
    def __init__(self, bed, host):
        self._bed, self._host = bed, host
        self.instance = bed.instance(f"lb-{host}", host)
        # A process keeps the namespace open.
        self._pid = bed.start("namespaces", "unshare", "--net", "sleep", "infinity").pid
        self._enter = ("nsenter", f"--net=/proc/{self._pid}/ns/net")

    async def boot(self):
        await eventually(lambda: os.readlink(f"/proc/{self._pid}/ns/net") != os.readlink("/proc/thread-self/ns/net"))
        await ip(f"link add to-{self._pid} type veth peer name eth0 netns {self._pid}", f"link set to-{self._pid} master br0 up")
        await ip("link set lo up", f"address add {self._host}/24 dev eth0", "link set eth0 up", prefix=self._enter)
        self.instance.write_config(CONFIG)
        await start(self.instance, wrapper=self._enter)

        text = (REPOSITORY / "deploy/keepalived/keepalived.conf").read_text()
        addresses = [FLOATING, self._host, *(host for host in HOSTS if host != self._host)]
        for old, new in zip(("10.0.0.100", "10.0.0.5", "10.0.0.6", "10.0.0.7"), addresses, strict=True):
            text = text.replace(old, new)
        file = self._bed.write(f"{self._host}.conf", text.replace("/usr/bin/tidegate", binary()).replace("user nobody", "user root"))
        options = ["--dont-fork", "--log-console", "--vrrp", f"--use-file={file}", f"--pid={file}.pid", f"--vrrp_pid={file}.vrrp"]
        keepalived = self._bed.start(f"keepalived-{self._host}", *self._enter, "keepalived", *options)
        await eventually(keepalived.output, re.compile(r"VRRP_Script\(ready\) succeeded").search)

    async def has_address(self):
        return f"{FLOATING}/" in await run(*self._enter, "ip", "-4", "address", "show", "dev", "eth0")


async def ip(*commands, prefix=()):
    for command in commands:
        await run(*prefix, "ip", *command.split())


class Visitor:
    """Connects to the floating address again and again."""

    def __init__(self):
        self.failures, self.accepted_at = 0, []

    async def run(self):
        while True:
            try:
                async with asyncio.timeout(0.2):
                    (await Connection.open(await Target(FLOATING).open(), Connect("visitor"))).close()
                self.accepted_at.append(time.monotonic())
            except OSError:
                self.failures += 1
            await asyncio.sleep(0.01)

    async def is_served(self):
        count = len(self.accepted_at)
        await eventually(lambda: len(self.accepted_at) > count + 20)


@pytest.mark.parametrize(("fault", "gap_s_max"), [("SIGKILL", 2.0), ("SIGSTOP", 2.5), ("SIGTERM", None)])
@pytest.mark.timed
async def test_another_instance_takes_the_address(bed, has_namespace, fault, gap_s_max):
    async def holders():
        return [machine for machine in machines if await machine.has_address()]

    if not has_namespace:
        pytest.skip("no right to a network namespace")
    await ip("link add br0 type bridge", f"address add {BRIDGE}/24 dev br0", "link set br0 up")
    await bed.mosquitto(BRIDGE)
    machines = [Machine(bed, host) for host in HOSTS]
    for machine in machines:
        await machine.boot()
    (victim,) = await eventually(holders, lambda found: len(found) == 1)
    visitor = Visitor()
    visits = asyncio.create_task(visitor.run())
    await visitor.is_served()
    visitor.failures = 0

    victim.instance.process.send_signal(signal.Signals[fault])
    await eventually(holders, lambda found: len(found) == 1 and found != [victim])
    if fault == "SIGTERM":
        await victim.instance.process.ended()
    await visitor.is_served()
    visits.cancel()

    gap_s = max(after - before for before, after in itertools.pairwise(visitor.accepted_at))
    print(f"{fault}: no CONNACK for {gap_s:.2f} s, {visitor.failures} connects failed")
    assert gap_s <= gap_s_max if gap_s_max else visitor.failures == 0
