"""Scenarios about what clients see."""

import asyncio
import collections
import itertools
import os
import subprocess
import time

from .. import firewall, mqtt
from ..broker import Broker
from ..certificates import self_signed
from ..instance import Instance
from ..process import SetupError, bound_to_parent, run, until, until_ready
from ..script import Arrive, ClientKind
from . import dns
from .dns import RESOLVERS, STATIC_NAME, TTL_S, ZONE
from .world import CLIENT_SOURCE, RETRY_S, World, first, report, shares

# By the prefix of their client ids: the kind, for how long it keeps an address, and its pause between two attempts by the end of that.
# Both Paho libraries double the pause, from one second.
KINDS = {"c": ("model clients", TTL_S, RETRY_S), "p": ("Paho C", TTL_S, 16), "j": ("Java", 30, 32)}
MARGIN_S = 5
JVMS_MAX = 20


async def kill(world: World, name: str = ZONE) -> bool:
    """Kills the instance with the lowest address under 300 clients or more. Static records only have to give a result."""
    programs = os.environ["NAME_PROGRAMS"]
    world.arrive(240, name)
    for number, resolver in zip(range(40), itertools.cycle(RESOLVERS.values())):
        world.start_program(resolver, f"{programs}/with_paho", f"p{number}", name, "1883", "4")
        await asyncio.sleep(0.05)
    started = 280

    async def are_all_connected() -> bool:
        return sum(await world.loads()) == started

    def connects() -> collections.Counter[str]:
        return collections.Counter(client for broker in world.site.brokers for client in broker.connects())

    # The threads of a JVM share its cache, and so one address. With one JVM for each resolver, all may miss the instance.
    for number, resolver in zip(range(1, JVMS_MAX + 1), itertools.cycle(RESOLVERS.values())):
        world.start_program(resolver, "java", "-Xshare:auto", "-cp", programs, "OneAddress", f"j{number}-", name, "5")
        started += 5
        await until_ready(f"{started} clients are connected", are_all_connected)
        victims = {client["client_id"] for client in (await world.tier.get(0, f"clients?limit={started}"))["clients"]}
        if number >= len(RESOLVERS) and any(client.startswith("j") for client in victims):
            break
    before, killed_at, back_s = connects(), time.monotonic(), {}
    world.site.kill_instance(0)

    def are_all_back() -> bool:
        for client in (connects() - before).keys() & victims:
            back_s.setdefault(client, time.monotonic() - killed_at)
        return len(back_s) == len(victims)

    await until(are_all_back, 70, interval_s=0.25)
    results = []
    for prefix, (kind, cache_s, retry_s) in KINDS.items():
        times = [back_s.get(client) for client in victims if client.startswith(prefix)]
        last_s, limit_s = max(filter(None, times), default=0.0), cache_s + MARGIN_S + retry_s
        text = f"{name}, {kind}: {len(times) - times.count(None)} of {len(times)} are back, the last after {last_s:.1f} s"
        if name == ZONE:
            results.append(report(f"{text}, limit {limit_s:.0f} s", bool(times) and None not in times and last_s <= limit_s))
        else:
            print(text)
    return all(results)


async def kill_static(world: World) -> bool:
    return await kill(world, STATIC_NAME)


async def stop(world: World) -> bool:
    """Stops an instance while further clients arrive."""
    clients = world.arrive(150)
    await world.site.all_connected()
    before = await world.loads()
    clients += world.arrive(150, over_s=15)
    await world.tier.stop(0)
    await world.site.all_connected()
    failed = world.failed_connects(clients)
    wills, are_wills_right = world.judge_wills()
    return report(f"planned stop of the first of {shares(before)}: {failed} failed connects, {wills}", failed == 0 and are_wills_right)


async def stop_with_holds(world: World) -> bool:
    await world.turn_holds_on()
    return await stop(world)


async def hidden(world: World) -> bool:
    """An empty instance that clients cannot reach, beside a full one. Then its peers cannot reach it either."""
    hosts, refuse = world.tier.hosts, "tcp dport 1883 reject with tcp reset"
    await firewall.add(f"ip saddr {CLIENT_SOURCE} ip daddr {hosts[2]} {refuse}")
    world.site.arrive(Arrive(100, (0,), ClientKind()))
    groups = [world.arrive(150, name, [first], over_s=20) for name in (ZONE, STATIC_NAME)]
    sizes = set()
    for _ in range(100):
        sizes |= {len((await dns.look_up(host)).addresses) for host in hosts}
        await asyncio.sleep(0.25)
    own, static = map(world.failed_connects, groups)
    text = f"only peers reach an instance: answers have {shares(sorted(sizes))} addresses; {own} failed connects, static records {static}"
    is_no_worse = report(text, sizes == {len(hosts)})

    await firewall.add(f"ip daddr {hosts[2]} {refuse}")
    began = time.monotonic()
    await world.until_answer(hosts, hosts[:2])
    took_s = time.monotonic() - began
    await world.tier.until_all("it is a problem", "problems", lambda view: any(hosts[2] in each["text"] for each in view["problems"]))
    report(f"no peer reaches it: left out after {took_s:.1f} s, and reported", True)
    await firewall.add(f"ip daddr {{ {hosts[0]}, {hosts[1]} }} tcp flags syn {refuse}")
    await world.until_answer(hosts, hosts)
    return report("no peer reaches any instance: all are listed", True) and is_no_worse


async def level(world: World) -> bool:
    """A rolling restart, then `level --instances`."""
    tier = world.tier
    clients = world.arrive(300)
    await world.site.all_connected()
    for instance in range(len(tier.hosts)):
        await tier.stop(instance)
        await tier.start(instance)
        await tier.formed()

    async def do_all_take_part() -> bool:
        return "left out" not in await tier.command("level", "--instances", "--dry-run")

    await until_ready("the last instance takes clients", do_all_take_part)
    await world.site.all_connected()
    before, closed, began = await world.loads(), world.ledger.dropped(), time.monotonic()
    print(await tier.command("level", "--instances"))
    while any([(await instance.get("closing"))["jobs"] for instance in tier.instances]):
        await asyncio.sleep(0.5)
    took_s = time.monotonic() - began
    await world.site.all_connected()
    instances, brokers = await world.loads(), world.site.counts()
    wills, are_wills_right = world.judge_wills()
    text = (
        f"instances {shares(before)} -> {shares(instances)} in {took_s:.0f} s, brokers {shares(brokers)}, "
        f"{world.ledger.dropped() - closed} closed, {world.failed_connects(clients)} failed connects; with the restarts {wills}"
    )
    is_level = all(90 <= count <= 110 for count in instances) and all(99 <= count <= 101 for count in brokers)
    return report(text, is_level and are_wills_right)


async def level_with_holds(world: World) -> bool:
    await world.turn_holds_on()
    return await level(world)


async def legacy(world: World) -> bool:
    """OpenSSL with old and with modern cipher suites. mosquitto needs one port for certificates and one for pre-shared keys."""
    folder, host, key = world.folder, "127.53.2.1", "00112233445566778899aabbccddeeff"
    for name in ("tidegate", "broker"):
        await self_signed(folder, name, "basicConstraints=CA:FALSE")
    (folder / "psk").write_text(f"modem:{key}\n")
    certificate = [f"listener 8883 {host}", f"certfile {folder}/broker.pem", f"keyfile {folder}/broker.key"]
    broker = Broker([host], folder, [*certificate, f"listener 8884 {host}", "psk_hint hint", f"psk_file {folder}/psk"])
    instance = Instance("legacy", "127.53.2.2", folder)
    text = f'[admin]\nbind = "{instance.host}:9090"\n[pools.plain]\nendpoints = ["{host}:1883"]\n'
    for port in (8883, 8884):
        text += f'[pools.tls-{port}]\nendpoints = ["{host}:{port}"]\nhealth = {{ probe = "tcp" }}\n'
        text += f'[[listeners]]\nbind = "{instance.host}:{port}"\npool = "plain"\n'
        text += f'tls = {{ cert = "tidegate.pem", key = "tidegate.key", legacy_pool = "tls-{port}" }}\n'
    instance.write_config(text)
    psk = ["-tls1_2", "-psk", key, "-psk_identity", "modem", "-cipher"]
    results = []
    try:
        await broker.start()
        instance.spawn()
        await until_ready("the instance is ready", instance.is_ready)
        for port, options, server in [
            (8883, ["-tls1_2", "-cipher", "ECDHE-ECDSA-AES128-SHA"], "CN = broker"),
            (8884, [*psk, "PSK-AES128-CBC-SHA"], "PSK-AES128-CBC-SHA"),
            (8883, ["-tls1_2"], "CN = tidegate"),
            (8884, [], "CN = tidegate"),
        ]:
            output = await _connect(f"{instance.host}:{port}", options)
            results.append(report(f"s_client {options[-1:]} on {port}: CONNACK by {server}", server.encode() in output))
        why = await run(*instance.command_line("why", "127.0.0.1"))
        return report("why names the rule", "tls.legacy_pool" in why) and all(results)
    finally:
        instance.kill()
        broker.kill()


async def _connect(address: str, options: list[str]) -> bytes:
    """Returns what s_client prints before a CONNACK that accepts the client."""
    command = bound_to_parent("openssl", "s_client", "-connect", address, "-nocommands", "-brief", *options)
    child = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert child.stdin and child.stdout
    try:
        child.stdin.write(mqtt.connect(mqtt.Connect("modem")))
        return await asyncio.wait_for(child.stdout.readuntil(b"\x20\x02\x00\x00"), 10)
    except asyncio.IncompleteReadError as error:
        raise SetupError(f"no CONNACK: {error.partial.decode(errors='replace')}") from None
    finally:
        child.stdin.close()
        await child.wait()
