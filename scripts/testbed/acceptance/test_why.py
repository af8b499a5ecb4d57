"""One command shows the cause of each usual failure, on another instance than the one where it happened. The tests print the answers."""

import asyncio
import re

import pytest

from .. import mqtt
from ..crowd import Crowd
from ..process import call, run
from ..rude import provoke
from ..stream import Target
from .bed import HAPROXY_DEFAULTS, PROXY, TIER, A, B, C, D, eventually, until_endpoint

FIRST, SECOND, _ = TIER
LISTENERS = """
[[listeners]]
bind = "$host:1883"
max_connections_per_address = 20
preface_timeout = "10s"
[[listeners]]
bind = "$host:8883"
tls = { cert = "listener.pem", key = "listener.key" }
"""
BROKERS = """
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883", "127.0.0.24:1883"]
connack_timeout = "1s"
"""
BY_DNS = """
[dns]
servers = ["127.0.0.53:5353"]
timeout = "500ms"
ttl_floor = "500ms"
ttl_ceiling = "1s"
[pools.emqx]
discover = "dns+a://brokers.example.test:1883"
"""


@pytest.fixture
async def brokers(bed, ca):
    """The fourth broker of the pool is dead."""
    await run("mosquitto_passwd", "-b", "-c", str(bed.folder / "passwords"), "meter", "right")
    return [await bed.mosquitto(host, settings=("password_file $folder/passwords",)) for host in (A, B, C)]


@pytest.fixture
async def tier(bed, brokers):
    tier = await bed.tier(LISTENERS + BROKERS)
    for member in tier:
        await until_endpoint(member, D, lambda view: view["state"] == "down")
    return tier


async def assert_shows(tier, command, pattern):
    """Asks the last member. Some failures are only reported when they repeat."""

    async def output():
        result = await call(*tier[-1].command_line(*command.split()))
        return result.stdout + result.stderr

    print(f"\n$ tidegate {command}\n{await eventually(output, re.compile(pattern).search)}")


async def test_a_dead_broker_and_a_drained_one(tier):
    await tier[0].command("drain", f"{C}:1883", "--reason", "new disk")
    await assert_shows(tier, "pools emqx", f"(?s){C}:1883 +draining.*{D}:1883 +down")


async def test_a_wrong_password(tier):
    await call("mosquitto_pub", "-h", FIRST, "-i", "meter-7", "-u", "meter", "-P", "wrong", "-t", "t", "-m", "hello")
    await assert_shows(tier, "why meter-7", "connect_refused, CONNACK .* not authorized")


async def test_a_client_with_tls_1_0(tier):
    await call("openssl", "s_client", "-connect", f"{FIRST}:8883", "-bind", "127.0.0.72", "-tls1", "-cipher", "DEFAULT@SECLEVEL=0")
    await assert_shows(tier, "why 127.0.0.72", "tls_failed, the client speaks TLS 1.0 at most")


async def test_two_clients_with_one_id(bed, brokers):
    # Both have to reach the same broker. Independent brokers would accept both.
    tier = await bed.tier(f'{LISTENERS}[pools.emqx]\nendpoints = ["{A}:1883"]')
    for member, source in zip(tier, ("127.0.0.81", "127.0.0.82"), strict=False):
        await eventually(member.is_ready)
        bed.start("twins", "mosquitto_sub", "-h", member.host, "-A", source, "-i", "meter-8", "-t", "t")
    await assert_shows(tier, "why meter-8", "two clients use client id meter-8")


async def test_a_broker_that_hangs(brokers, tier):
    brokers[1].stall()
    Crowd(Target(SECOND)).arrive(per_second=40, stay_s=0.1)
    await assert_shows(tier, "events --limit 5", f"{B}:1883 .*no CONNACK in time; do the brokers hang")


async def test_a_broker_that_wants_a_proxy_header(bed, brokers):
    await bed.haproxy(f"{HAPROXY_DEFAULTS}listen mqtt\n bind {PROXY}:1883 accept-proxy\n server one {A}:1883\n", 1883)
    tier = await bed.tier(f'{LISTENERS}[pools.emqx]\nendpoints = ["{PROXY}:1883"]')
    await eventually(tier[1].is_ready)
    for _ in range(6):
        await Crowd(Target(SECOND)).join(1)
    await assert_shows(tier, "events --limit 5", "no client gets through: .*does proxy_protocol match")
    await assert_shows(tier, "pools emqx", "up .* no client gets through by lb-1")


async def test_dns_is_down(bed, brokers):
    bed.write("hosts", f"{A} brokers.example.test\n")
    dnsmasq = await bed.dnsmasq("--local-ttl=1")
    tier = await bed.tier(LISTENERS + BY_DNS)
    await until_endpoint(tier[-1], A, lambda view: view["state"] == "up")
    dnsmasq.kill()
    await assert_shows(tier, "pools emqx", "stale.*127.0.0.53")


@pytest.mark.long
async def test_the_log_counts_each_connection_over_a_limit(tier):
    def lines():
        return [line for line in tier[0].log.read_text().splitlines() if "access: connection refused" in line]

    def count(lines):
        return len(lines) + sum(map(int, re.findall(r"more=(\d+)", "\n".join(lines))))

    half_a_connect = mqtt.connect(mqtt.Connect("half"))[:9]
    clients = [asyncio.create_task(provoke(Target(FIRST), half_a_connect)) for _ in range(100)]
    print("", *await eventually(lines, lambda lines: count(lines) == 80), sep="\n")
    assert len(lines()) < 10
    await asyncio.gather(*clients)
