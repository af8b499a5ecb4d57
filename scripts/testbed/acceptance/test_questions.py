"""An operator's three daily questions, beside a device that reconnects 300 times a second: by one command each, and in the status page.

The tests print each answer with its CPU time. That of the tier is the time of the threads that serve operators, on all three instances.
"""

import asyncio
import contextlib
import datetime
import itertools
import os
import re
import resource
import time
from pathlib import Path

import pytest
from playwright.async_api import expect

from ..browser import blank_page, status_url
from ..connection import Connection
from ..crowd import Crowd
from ..mqtt import Connect, Message
from ..process import SETUP_TIMEOUT_S
from ..stream import Target
from .bed import TIER, A, B, C, cluster, configure, eventually, start, until_up

FIRST, SECOND, THIRD = TIER
CONFIG = """
instance.workers = 2
[[listeners]]
bind = "$host:1883"
[[listeners]]
bind = "$host:8883"
tls = { cert = "listener.pem", key = "listener.key", client_ca = "ca.pem" }
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]
"""
RECONNECTS_PER_S = 300
# More ends than an instance has room for.
RECONNECTS = 12000
# The average of this upload over the whole test is far above the rate of the flooding device.
UPLOAD_MESSAGES = 400
OPERATOR_THREADS = ("tidegate-admin", "tidegate-walker")
# Longer than an instance compares with an earlier reading of the byte counters.
READINGS_EXPIRE_S = 16


@pytest.fixture
async def tier(bed, ca):
    await bed.mosquittos(A, B, C)
    tier = await bed.tier(CONFIG)
    for member in tier:
        await until_up(member, 3)
    return tier


async def log_in(bed, target, client_id, will=None):
    connection = await Connection.open(await target.open(), Connect(client_id, will=will))
    bed.cleanup.callback(connection.close)
    return connection


async def upload(bed, host):
    """A client that has sent 24 MB, and is silent from now on."""
    connection, done = await log_in(bed, Target(host), "upload"), asyncio.Event()
    for _ in range(UPLOAD_MESSAGES):
        connection.publish(Message("firmware", bytes(60000)))
    connection.publish(Message("firmware", b"", qos=1), done.set)
    reading = asyncio.ensure_future(anext(connection.messages()))
    await asyncio.wait_for(done.wait(), SETUP_TIMEOUT_S)
    reading.cancel()


async def flood(bed, member):
    """A client that sends a small message every few milliseconds. It is a process of its own, so a busy test does not pause it."""
    repeat = ("--repeat", "1000000", "--repeat-delay", "0.002")
    bed.start("flooder", "mosquitto_pub", "-h", member.host, "-i", "flooder", "-t", "data", "-m", "x" * 40, *repeat)
    await eventually(lambda: member.get("clients/flooder"), lambda found: found["clients"])


async def fail_devices(bed, ca, host):
    """One device loses its connection, and the certificate of another has expired. Returns the serial number of that one."""
    (await log_in(bed, Target(host), "meter-312", Message("status", b"offline"))).close()
    await ca.issue("meter-4711", years=(2020, 2021))
    with pytest.raises(OSError):
        await log_in(bed, Target(host, 8883, ca.client("meter-4711"), "localhost"), "unsent")
    return re.search(r"^V\t210101000000Z\t\t(\w+)", bed.read("ca.state/index"), re.MULTILINE)[1]


def tier_cpu_ms(tier):
    tasks = [task for member in tier for task in Path(f"/proc/{member.process.pid}/task").iterdir()]
    total_ns = 0
    for task in tasks:
        # Threads that read files come and go.
        with contextlib.suppress(OSError):
            if (task / "comm").read_text().strip() in OPERATOR_THREADS:
                total_ns += int((task / "schedstat").read_text().split()[0])
    return total_ns / 1e6


def commands_cpu_ms():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (usage.ru_utime + usage.ru_stime)


async def ask(tier, command):
    """Runs a command once, at the last instance."""
    in_tier, in_command, begin = tier_cpu_ms(tier), commands_cpu_ms(), time.monotonic()
    output = await tier[-1].command(*command.split())
    cpu = f"{tier_cpu_ms(tier) - in_tier:.1f} ms in the tier, {commands_cpu_ms() - in_command:.1f} ms in the command"
    print(f"\n$ tidegate {command}    # CPU: {cpu}; answered after {time.monotonic() - begin:.2f} s\n{output}")
    return output


@contextlib.contextmanager
def page_measured(tier, what):
    before = tier_cpu_ms(tier)
    yield
    print(f"status page, {what}    # CPU: {tier_cpu_ms(tier) - before:.1f} ms in the tier")


async def ask_commands(tier, serial, lost_at):
    first_row = (await ask(tier, "clients --sort rate --limit 3")).splitlines()[1]
    assert re.fullmatch(r"flooder .* K?B", first_row)
    assert re.search(r"unverified cn +meter-4711 ", await ask(tier, "clients --sort connects --limit 5"))
    refused = await ask(tier, "why meter-4711")
    assert f"unverified certificate meter-4711, unverified serial {serial}\n" in refused
    assert "has expired" in refused
    past = await ask(tier, "why meter-312")
    ended, since = (
        datetime.datetime.fromisoformat(f"{text}Z") for text in re.findall(r"(?:ended  |remembered since) ([-\d]+ [:\d]+) UTC", past)
    )
    assert since.timestamp() <= ended.timestamp() == pytest.approx(lost_at, abs=5)
    busiest = (await tier[-1].command("top", "--once")).partition("Busiest clients\n")[2].splitlines()
    assert re.match(r"client id +flooder .* K?B ", busiest[1])


async def ask_page(bed, tier, serial):
    expect.set_options(timeout=1000 * SETUP_TIMEOUT_S)
    async with blank_page(bed.folder) as page:
        found, rankings = page.get_by_label("What was found"), page.locator(".ranking")
        with page_measured(tier, "all of it with the busiest clients"):
            await page.goto(status_url(THIRD))
            await expect(rankings.filter(has_text="Move most bytes").get_by_role("listitem").first).to_contain_text("flooder")
        with page_measured(tier, "the refused certificate"):
            await rankings.filter(has_text="Refused most often").get_by_role("button", name="meter-4711").click()
            await expect(found).to_contain_text(f"unverified certificate meter-4711, unverified serial {serial}")
        await expect(found).to_contain_text("has expired")
        await page.get_by_label("Find a client").fill("meter-312")
        with page_measured(tier, "the device that was offline"):
            await page.get_by_role("button", name="Why?").first.click()
            await expect(found).to_contain_text(re.compile(r"meter-312.*\d\d:\d\d:\d\d, [^:]+ ago: "))
        await expect(found).to_contain_text("Ended connections are remembered since")


@pytest.mark.full
@pytest.mark.parametrize("clients", [10, 9000])
async def test_the_questions_are_answered_beside_a_reconnect_loop(bed, ca, tier, clients):
    fleet = Crowd(*map(Target, TIER), timeout_s=60)
    await fleet.join(clients)
    await upload(bed, SECOND)
    lost_at = time.time()
    serial = await fail_devices(bed, ca, FIRST)

    # It has the address and the instance of both devices.
    looper, begin = Crowd(Target(FIRST), ids=itertools.repeat("looper")), time.monotonic()
    looper.arrive(RECONNECTS_PER_S, stay_s=0)
    await eventually(lambda: len(looper.waits_s) >= RECONNECTS, within_s=300)
    reached = RECONNECTS / (time.monotonic() - begin)
    print(f"\n{clients} clients, and one that has reconnected {reached:.0f} times a second")
    assert reached >= 0.9 * RECONNECTS_PER_S, "this machine is too slow"
    await flood(bed, tier[1])
    await ask_commands(tier, serial, lost_at)
    await asyncio.sleep(READINGS_EXPIRE_S)
    await ask_page(bed, tier, serial)
    assert (len(fleet.waits_s), fleet.lost) == (clients, 0)
    await asyncio.gather(looper.leave(), fleet.leave())


@pytest.mark.skipif(not os.environ.get("RELEASED"), reason="RELEASED names no binary of another release")
async def test_a_mixed_tier_answers_at_either_release(bed, ca):
    await bed.mosquittos(A, B, C)
    (released,) = await bed.tier(CONFIG, (FIRST,), os.path.realpath(os.environ["RELEASED"], strict=True))
    tier = [released, bed.instance("lb-1", SECOND), bed.instance("lb-2", THIRD)]
    for member in tier[1:]:
        configure(member, cluster(bed.gossip_port) + CONFIG)
        await start(member)
    for member in tier:
        await eventually(lambda: member.get("status"), lambda status: status["members"] == len(tier))
        await until_up(member, 3)
    await log_in(bed, Target(FIRST), "meter-1")
    await flood(bed, tier[1])
    await fail_devices(bed, ca, SECOND)

    assert re.search(r"flooder .* K?B\nmeter-1 .* B$", await ask(tier, "clients --sort rate"))
    assert re.search("(?s)meter-1 from .*ended connections are remembered since", await ask(tier, "why meter-1"))
    assert "unverified certificate meter-4711" in await ask(tier, "why meter-4711")
    # The released instance asks the others.
    fastest = (await released.query("clients", "--sort", "rate"))["clients"][0]
    assert (fastest["client_id"], fastest["rate_span_ms"] >= 1000) == ("flooder", True)
    assert " UTC, " in await released.command("why", "meter-312")
