"""Scenarios about what resolvers see."""

import asyncio
import itertools
import random
import re
import signal
import statistics
import time

from .. import firewall
from ..crowd import Crowd
from ..instance import GOSSIP_PORT
from ..process import call, run
from ..stream import Target
from . import dns
from .dns import RESOLVERS, STATIC_NAME, TTL_S, ZONE
from .world import World, report

# The tests of RFC 8906 §8: options of dig, what its output has, and what it must not have. All have +noad +norec unless they say otherwise.
SOA, OPT = r"ANSWER: 1.*\sSOA\s", "EDNS: version: 0"
RFC_8906 = [
    ("8.1.1", "+noedns soa", ["NOERROR", SOA, "flags: qr aa;"], [OPT]),
    ("8.1.2", "+noedns type1000", ["NOERROR", "ANSWER: 0", "flags: qr aa;"], [OPT]),
    ("8.1.3.1", "+noedns +cd soa", ["NOERROR", SOA, "flags: qr aa( cd)?;"], [OPT]),
    ("8.1.3.2", "+noedns +ad soa", ["NOERROR", SOA, "flags: qr aa;"], [OPT]),
    ("8.1.3.3", "+noedns +zflag soa", ["NOERROR", SOA, "flags: qr aa;"], [OPT, "MBZ"]),
    ("8.1.3.4", "+noedns +rec soa", ["NOERROR", SOA, "flags: qr aa rd;"], [OPT]),
    ("8.1.4", "+noedns +opcode=15 +header-only", ["NOTIMP", "RESERVED15", "flags: qr;", "QUERY: 0, ANSWER: 0"], [OPT]),
    ("8.1.5", "+noedns +tcp soa", ["NOERROR", SOA, "flags: qr aa;"], [OPT]),
    ("8.2.1", "+nocookie +edns=0 soa", ["NOERROR", SOA, OPT, "flags: qr aa;"], []),
    ("8.2.2", "+nocookie +edns=1 +noednsneg soa", ["BADVERS", "ANSWER: 0", OPT, "flags: qr;"], []),
    ("8.2.3", "+nocookie +edns=0 +ednsopt=100 soa", ["NOERROR", SOA, OPT], ["OPT=100"]),
    ("8.2.4", "+nocookie +edns=0 +ednsflags=0x40 soa", ["NOERROR", SOA, OPT], ["MBZ"]),
    ("8.2.5", "+nocookie +edns=1 +noednsneg +ednsflags=0x40 soa", ["BADVERS", "ANSWER: 0", OPT], ["MBZ"]),
    ("8.2.6", "+nocookie +edns=1 +noednsneg +ednsopt=100 soa", ["BADVERS", "ANSWER: 0", OPT], ["OPT=100"]),
    ("8.2.7", "+nocookie +dnssec +bufsize=512 +ignore dnskey", ["NOERROR", OPT], []),
    ("8.2.8", "+nocookie +edns=0 +dnssec soa", ["NOERROR", SOA, "version: 0, flags: do"], []),
    ("8.2.9", "+nocookie +edns=1 +noednsneg +dnssec soa", ["BADVERS", "ANSWER: 0", "version: 0, flags: do"], []),
    ("8.2.10", "+edns=0 +cookie +nsid +expire +subnet=0.0.0.0/0 soa", ["NOERROR", SOA, OPT], []),
]
# Zonemaster objects to the loopback addresses of this test.
NOT_OURS = ("NAMESERVER_IP_PRIVATE_NETWORK",)
ANSWERS_PER_SECOND_MIN, P99_RATIO_MAX = 20_000, 1.1
DEATH_S = 24


async def protocol(world: World) -> bool:
    failed = []
    for section, options, present, absent in RFC_8906:
        output = await run("dig", "+noad", "+norec", *options.split(), ZONE, f"@{world.tier.hosts[0]}")
        if not all(re.search(each, output, re.DOTALL) for each in present) or any(each in output for each in absent):
            failed.append(section)
            print(output)
    results = [report(f"RFC 8906: {len(RFC_8906) - len(failed)} of {len(RFC_8906)} queries", not failed)]
    for resolver, address in RESOLVERS.items():
        questions = [("txt", f"_aCme-challenge.eU.{ZONE}"), ("caa", ZONE), ("aaaa", ZONE), ("a", f"none.{ZONE}"), ("a", ZONE.upper())]
        outputs = [await run("dig", kind, name, f"@{address}") for kind, name in questions]
        found = [" ".join(re.findall(r"(?:status|ANSWER): (\w+)", output)) for output in outputs]
        is_right = found == ["NOERROR 1", "NOERROR 1", "NOERROR 0", "NXDOMAIN 0", "NOERROR 3"]
        results.append(report(f"{resolver}: TXT, CAA, AAAA, another name, A: {', '.join(found)}", is_right))
    check = await call(*world.tier.instances[0].command_line("name", "--check", "--resolver", RESOLVERS["Unbound"]))
    print(check.stdout + check.stderr, end="")
    results.append(report("tidegate name --check", check.returncode == 0))
    options = ["--hints", str(world.folder / "root.hints"), "--no-ipv6", "--raw", "--level", "INFO"]
    lines = (await run("zonemaster-cli", *options, ZONE)).splitlines()
    findings = [line for line in lines if re.search("WARNING|ERROR|CRITICAL", line)]
    print("\n".join(findings))
    ours = [line for line in findings if "WARNING" not in line and not any(tag in line for tag in NOT_OURS)]
    return report(f"zonemaster-cli: {len(lines)} lines, {len(ours)} errors that are ours", len(lines) > 20 and not ours) and all(results)


async def partition(world: World) -> bool:
    """The first instance is cut off from the others, and then from the resolvers, too."""
    hosts = world.tier.hosts
    async with firewall.filtering(*(f"ip {end} {hosts[0]} udp dport {GOSSIP_PORT} drop" for end in ("saddr", "daddr"))):
        await world.tier.until_all("members are lost", "name", lambda view: any(each["state"] == "lost" for each in view["members"]))
        short = await _poll(TTL_S + 2, len(hosts))
        is_whole = report(f"gossip is cut: {short} look-ups lack an address", short == 0)
        async with firewall.filtering(f"ip daddr {hosts[0]} drop"):
            began = time.monotonic()
            await world.until_answer(list(RESOLVERS.values()), hosts[1:])
            report(f"without any path to it, all resolvers have the other two after {time.monotonic() - began:.1f} s", True)
    await world.until_answer([*hosts, *RESOLVERS.values()], hosts)
    return report("afterwards all have three addresses", True) and is_whole


async def _poll(seconds: int, expected: int = 1) -> int:
    """Queries each resolver once a second, and counts the look-ups with fewer addresses than expected."""
    failed, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        *answers, _ = await asyncio.gather(*map(dns.look_up, RESOLVERS.values()), asyncio.sleep(1))
        failed += sum(len(answer.addresses) < expected for answer in answers)
    return failed


async def death(world: World) -> bool:
    """Each instance in turn is killed, frozen, and dies with its host. Compares the time that a client with one address loses."""
    tier, results = world.tier, []
    for kind in ("killed", "frozen", "silent"):
        # Otherwise the earlier kinds would add to Unbound's time-outs, as docs/name.md describes.
        await dns.flush_unbound_servers(world.folder)
        lost_s = dict.fromkeys(itertools.product((ZONE, STATIC_NAME), RESOLVERS), 0.0)
        for instance, host in enumerate(tier.hosts):
            await world.until_answer([*tier.hosts, *RESOLVERS.values()], tier.hosts)
            # The death comes at any age of the cached answers.
            await _poll(random.randrange(TTL_S))
            async with firewall.filtering(*([f"ip daddr {host} drop"] if kind == "silent" else [])):
                if kind == "frozen":
                    tier.instances[instance].process.send_signal(signal.SIGSTOP)
                else:
                    tier.kill(instance)
                for key, seconds in zip(lost_s, await asyncio.gather(*(_lost_s(*key, host) for key in lost_s)), strict=True):
                    lost_s[key] += seconds
                if kind == "frozen":
                    tier.kill(instance)
            await tier.start(instance)
        for resolver in RESOLVERS:
            own, static = lost_s[ZONE, resolver], lost_s[STATIC_NAME, resolver]
            results.append(report(f"three times {kind}, {resolver}: {own:.1f} s lost, static records {static:.1f} s", own < static * 0.75))
    return all(results)


async def _lost_s(name: str, resolver: str, dead: str) -> float:
    """The time until the end of the outage, weighted by the chance that an address of the answer is the dead one."""
    lost_s, last = 0.0, time.monotonic()
    end = last + DEATH_S
    while last < end:
        addresses = (await dns.look_up(RESOLVERS[resolver], name)).addresses
        await asyncio.sleep(0.1)
        now = time.monotonic()
        lost_s += (now - last) * (addresses.count(dead) / len(addresses) if addresses else 1)
        last = now
    return lost_s


async def outage(world: World, is_silent: bool = False, down_s: int = 60) -> bool:
    """All instances are down while clients keep querying."""
    tier, instances = world.tier, range(len(world.tier.hosts))
    async with firewall.filtering(*(f"ip daddr {host} drop" for host in tier.hosts if is_silent)):
        for instance in instances:
            tier.kill(instance)
        await _poll(down_s)
    await asyncio.gather(*map(tier.start, instances))
    began = time.monotonic()

    async def resolves(resolver: str) -> bool:
        while not (await dns.look_up(RESOLVERS[resolver])).addresses:
            await asyncio.sleep(0.5)
            if time.monotonic() > began + 1000:
                return report(f"{resolver}: no address", False)
        return report(
            f"{resolver}: addresses {time.monotonic() - began:.1f} s after {'silent hosts' if is_silent else 'closed ports'}", True
        )

    return all(await asyncio.gather(*map(resolves, RESOLVERS)))


async def silent_outage(world: World) -> bool:
    return await outage(world, is_silent=True)


async def long_outage(world: World) -> bool:
    return await outage(world, is_silent=True, down_s=600)


async def upgrade(world: World) -> bool:
    """Queries an instance and another member every millisecond, through reloads and upgrades of the first."""
    answers: list[dns.Answer] = []

    async def query() -> None:
        while True:
            answers.extend(await asyncio.gather(*(dns.look_up(host, attempts=1) for host in world.tier.hosts[:2])))
            await asyncio.sleep(0.001)

    querying = asyncio.create_task(query())
    for _ in range(3):
        await world.tier.reload()
        await world.tier.upgrade(0)
        await asyncio.sleep(1)
    querying.cancel()
    wrong = [(index % 2, answer.addresses) for index, answer in enumerate(answers) if len(answer.addresses) != len(world.tier.hosts)]
    return report(f"3 reloads and upgrades: {len(wrong)} of {len(answers)} queries without all addresses {wrong[:10]}", not wrong)


async def flood(world: World) -> bool:
    """The other busy process is NSD under the same flood. The two take turns, so that a busy machine affects both."""
    tier = world.tier

    async def dnsperf(server: str, name: str, seconds: int) -> tuple[float, int]:
        (queries := world.folder / "queries").write_text(f"{name} A\n")
        output = await run("dnsperf", "-s", server, "-d", str(queries), "-l", str(seconds))
        rate, lost = (re.findall(rf"Queries {what}:\s+([\d.]+)", output)[0] for what in ("per second", "lost"))
        return float(rate), int(lost)

    echoes_s: dict[str, list[float]] = {ZONE: [], STATIC_NAME: []}
    lost, crowd = 0, Crowd(Target(tier.hosts[0]))
    await crowd.join(10, talks_every_s=0.02)
    for _ in range(10):
        for server, name in ((tier.hosts[0], ZONE), (dns.ROOT, STATIC_NAME)):
            start = len(crowd.echoes_s)
            lost += (await dnsperf(server, name, 3))[1] * (name == ZONE)
            echoes_s[name] += crowd.echoes_s[start:]
    await crowd.leave()
    own, other = (1000 * statistics.quantiles(samples, n=100)[-1] for samples in echoes_s.values())
    limited = await tier.instances[0].metric("name_queries_total", result="limited")
    doubts = sum(len(re.findall("instance (?:lost|answers again)", tier.log(index).read_text())) for index in tier.running)
    text = (
        f"limit on, 30 s: {limited} replies truncated, {lost} lost, {doubts} members lost or in doubt; "
        f"p99 of messages {own:.2f} ms, beside NSD {other:.2f} ms, ratio {own / other:.2f}"
    )
    is_harmless = report(text, limited > 0 and lost == doubts == 0 and not crowd.harm and own <= P99_RATIO_MAX * other)
    tier.settings = "replies_per_second = 0"
    await tier.reload()
    rate, lost = await dnsperf(tier.hosts[0], ZONE, 30)
    return report(f"limit off, 30 s: {rate:.0f} answers a second, {lost} lost", rate >= ANSWERS_PER_SECOND_MIN) and is_harmless
