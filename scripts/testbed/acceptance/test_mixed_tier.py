"""A tier of three goes from the release in RELEASED to this one and back, one instance at a time: by restarts, and by takeovers."""

import asyncio
import collections
import contextlib
import itertools
import math
import operator
import os
import re
import signal
import time
from dataclasses import dataclass

import pytest

from ..crowd import Crowd
from ..fake_broker import FakeBroker
from ..instance import ADMIN_PORT, Instance, binary, http_get
from ..mqtt import DISCONNECT, Connect, Message, Version, connack, connect, publish
from ..process import call, run
from ..script import ClientKind, Layout
from ..site import Site
from ..stream import Stream, Target, Transport, WebSocket
from ..tidegate import Tidegate
from .bed import LB, A, B, C, configure, eventually, start, throughout, until_up

pytestmark = pytest.mark.long

CONFIG = """
instance.workers = 1
log.access = "off"
drain = { delay = "0s", grace = "0s" }
[[listeners]]
bind = "$host:1883"
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]
health = { interval = "1s" }
"""
# Of each instance.
CLIENTS = (60, 21, 9)


@pytest.fixture
def released():
    if not os.environ.get("RELEASED"):
        pytest.skip("RELEASED names no binary of another release")
    return os.path.realpath(os.environ["RELEASED"], strict=True)


async def picture(member):
    """Returns what all members have to report alike."""
    members, pools, drains, bans = [(await member.query(name))[name] for name in ("members", "pools", "drains", "bans")]
    return {
        "members": {each["id"]: each["connections"] for each in members if each["state"] == "alive"},
        "brokers": {each["address"]: each["cluster_connections"] for each in pools[0]["endpoints"]},
        "orders": sorted((each["order"], each["endpoint"], each["by"]) for each in drains),
        "bans": sorted(each["cidr"] for each in bans),
    }


async def assert_agree_and_balance(tier, bans, spread_max):
    async def pictures():
        return [await picture(member) for member in tier]

    def agree(pictures):
        first = pictures[0]
        is_whole = len(first["members"]) == 3 and sum(first["brokers"].values()) == sum(CLIENTS) and len(first["bans"]) == bans
        return is_whole and pictures == [first] * 3 and max(first["brokers"].values()) - min(first["brokers"].values()) <= spread_max

    print((await eventually(pictures, agree))[0])


@pytest.mark.parametrize("spread_max", [math.inf, pytest.param(2, marks=pytest.mark.timed)], ids=["at any load", "and is level"])
async def test_a_mixed_tier_agrees_after_each_restart(bed, released, spread_max):
    for host in (A, B, C):
        await bed.fake(FakeBroker(host))
    tier = await bed.tier(CONFIG, other_binary=released)
    crowds = [Crowd(Target(member.host)) for member in tier]
    for member, crowd, count in zip(tier, crowds, CLIENTS, strict=True):
        await eventually(member.is_ready)
        await crowd.join(count)
    await assert_agree_and_balance(tier, bans=0, spread_max=spread_max)
    await tier[0].command("weight", f"{C}:1883", "1", "--reason", "given to the other release")

    for step, next_binary in enumerate([binary()] * 3 + [released] * 3):
        index, member = step % 3, tier[step % 3]
        await crowds[index].leave()
        member.process.send_signal(signal.SIGTERM)
        await member.process.ended()
        await start(member, next_binary)
        await eventually(member.is_ready)
        crowds[index] = Crowd(Target(member.host))
        await crowds[index].join(CLIENTS[index])
        await member.command("ban", f"192.0.2.{step + 1}", "--reason", f"given to {member.name}")
        await assert_agree_and_balance(tier, bans=step + 1, spread_max=spread_max)

    for member in tier:
        assert not re.search("cannot be a member|cannot join the tier|panicked", member.log.read_text())


async def test_reload_all_reloads_the_other_release(bed, released):
    tier = await bed.tier(CONFIG)
    tier[1].process.send_signal(signal.SIGTERM)
    await tier[1].process.ended()
    await start(tier[1], released)
    await eventually(lambda: tier[0].get("members"), lambda view: [each["state"] for each in view["members"]] == ["alive"] * 3)

    result = await call(*tier[0].command_line("reload", "--all"))

    reloads = [await member.metric("reloads_total", result="taken") for member in tier]
    assert (result.returncode, result.stderr, reloads) == (0, "", [1, 1, 1]), result.stdout


# With packet limits, a process also hands over its position within the client's packet.
WEBSOCKETS = """
instance.handover = "lb.sock"
[[listeners]]
bind = "$host:8083"
protocol = "mqtt-ws"
mqtt.limits.topic_levels_max = 8
[pools.brokers]
"""
# The fixed header of the packets that the test cuts.
HEADER_BYTES = 3


async def open_played(accepted: asyncio.Queue[Stream], version: Version) -> tuple[WebSocket, Stream]:
    """Returns a client over WebSocket that has got its CONNACK, and the broker's end of its connection."""
    client = await Target(LB, Transport.WS.value, ws_path="/mqtt").open()
    assert isinstance(client, WebSocket)
    client.write(hello := connect(Connect("played", version)))
    while True:
        broker = await accepted.get()
        # Health checks send nothing.
        with contextlib.suppress(OSError):
            assert await broker.read(len(hello)) == hello
            break
    broker.write(connack(version))
    assert await client.read_frame() == connack(version)
    return client, broker


async def test_websockets_stay_intact_through_takeovers_in_the_middle_of_a_packet(bed, released):
    accepted = asyncio.Queue[Stream]()
    bed.cleanup.callback((await asyncio.start_server(lambda *ends: accepted.put_nowait(Stream(*ends)), A, 1883)).close)
    # Another instance unpacks the WebSocket for the broker, so that the first one writes frames to both sides.
    gateway, lb = bed.instance("gateway", B), bed.instance()
    configure(gateway, WEBSOCKETS.replace("lb.sock", "gateway.sock") + f'endpoints = ["{A}:1883"]')
    configure(lb, WEBSOCKETS + f'endpoints = ["{B}:8083"]\ntransport = "ws"')
    for instance in (gateway, lb):
        await start(instance, released)
        await until_up(instance, 1)

    played = []
    for version, cut in itertools.product((Version.V3_1_1, Version.V5), (1, 2, HEADER_BYTES, 100)):
        packet = publish(version, Message("a", b"x" * 200), 0)
        played.append((*await open_played(accepted, version), packet, cut))
    for following in (binary(), binary(), released, binary()):
        # The packet's WebSocket message stays open, and the next process has to end it.
        for client, broker, packet, cut in played:
            client.write(packet[:cut])
            broker.write(packet[:cut])
        old = lb.process
        await start(lb, following)
        # A process keeps a connection of which it has read only a part of a packet's header, until the rest arrives.
        await eventually(lb.connections, lambda counts: sum(counts) >= sum(cut >= HEADER_BYTES for *_, cut in played))

        for client, broker, packet, cut in played:
            client.write(packet[cut:] + packet)
            assert await broker.read(len(packet) * 2) == packet * 2
            broker.write(packet[cut:] + packet)
            for _ in range(2):
                assert await client.read_frame() == packet
            broker.write(packet * 3)
            for _ in range(3):
                assert await client.read_frame() == packet
        await old.ended()


INSTANCES = 3
HOLD_S = 10
# Time for a takeover while the clients are away.
AWAY_S = 5.0
# For each instance that a group returns to.
CLIENTS_EACH = 2
BEFORE, AFTER, OTHERS = "127.3.1.1", "127.3.2.1", "127.3.3.1"


@dataclass(frozen=True)
class Group:
    name: str
    source: str
    away_s: float
    transport: Transport = Transport.TCP


HELD = Group("held at the takeover", BEFORE, AWAY_S)
GONE = Group("held at the takeover, and gone", BEFORE, math.inf)
LEFT_BEHIND = Group("with TLS, closed by the old process", OTHERS, 0.5, Transport.TLS)
TAKEN_OVER = Group("taken over, then kicked", AFTER, 1.5)
ACCEPTED = Group("accepted by the new process, then kicked", AFTER, 0.5)


async def add(site, instance, *groups):
    """Connects clients to an instance. They will return to all instances, whichever release those run."""
    clients = {}
    for group in groups:
        kind = ClientKind(has_will=True, retry_s=0.2, source=group.source, away_s=group.away_s, transport=group.transport)
        clients[group] = [site.add_client(kind, instance) for _ in range(CLIENTS_EACH * INSTANCES)]
    await site.all_connected()
    for members in clients.values():
        for index, client in enumerate(members):
            client.instance = index % INSTANCES
    return clients


async def take_over(site, instance):
    """Returns the clients by group, when all holds have ended."""
    groups = await add(site, instance, HELD, GONE, LEFT_BEHIND, TAKEN_OVER)
    await site.tier.kick(BEFORE)
    await eventually(lambda: all(client.broker is None for client in groups[HELD] + groups[GONE]))
    old = site.tier.processes[instance][-1]
    await site.tier.upgrade(instance)
    assert all(client.broker is None for client in groups[HELD]), "the takeover took longer than the clients were away"
    await site.all_connected()
    groups |= await add(site, instance, ACCEPTED)
    kick = await call(*site.tier.instances[0].command_line("kick", AFTER))
    # The release cannot reach an old process of this one, which runs until its holds have ended.
    is_rollback = site.tier.binary != binary()
    assert kick.returncode == 0 or (is_rollback and f"no answer from the old process {old.pid}" in kick.stderr), kick
    kicked_at = time.monotonic()
    await old.ended()
    assert old.exit_code == 0
    # A will that was not cancelled appears only now.
    await asyncio.sleep(kicked_at + HOLD_S + 2 - time.monotonic())
    return groups


def assert_fate(ledger, group, clients):
    ids = {client.id for client in clients}
    wills_s = [will.at - (will.attempt.ended_at or will.at) for will in ledger.wills if will.attempt.client_id in ids]
    print(f"  {group.name}: wills after {[round(each, 1) for each in wills_s]} s")
    assert sum(attempt.client_id in ids and attempt.is_dropped for attempt in ledger.attempts) == len(clients), group.name
    if group == GONE:
        assert wills_s == pytest.approx([HOLD_S] * len(clients), abs=2)
        return
    assert all(client.broker is not None for client in clients), group.name
    assert not wills_s, group.name


@pytest.mark.parametrize("direction", ["upgrade", "rollback"])
@pytest.mark.timed
async def test_a_mixed_tier_keeps_held_wills_through_takeovers(bed, released, direction):
    """The brokers share no sessions. So a will that is not cancelled is published, wherever its client returns."""
    site = Site(0, Tidegate, Layout(INSTANCES, (1, 1, 1), hold_s=HOLD_S, drains_old_process=True), bed.folder)
    site.tier.binary = released
    async with site.running():
        site.tier.binary = binary()
        if direction == "rollback":
            for instance in range(INSTANCES):
                await site.tier.upgrade(instance)
                await site.tier.processes[instance][0].ended()
            await site.tier.formed()
            site.tier.binary = released
        for instance in range(INSTANCES):
            print(f"\n{direction} of lb-{instance}")
            for group, clients in (await take_over(site, instance)).items():
                assert_fate(site.ledger, group, clients)
            assert await site.tier.ended_holds() > 0
            for client in site.clients:
                if client.broker is not None:
                    client.leave(is_orderly=True)
        assert site.tier.logged_errors() == []


# The `goodbye.hold` that the manual shows.
USUAL_HOLD_S = 30
# For so long, an old process without `handover_drain` has to keep its clients.
KEPT_S = 3


class InstanceWithToken(Instance):
    def command_line(self, *arguments):
        return super().command_line(*arguments, "--token-file", str(self.config.with_name("admin.token")))

    async def request(self, path):
        return await http_get(self.host, ADMIN_PORT, path, self.config.with_name("admin.token").read_text())


WEBSOCKET_LISTENERS = """
[[listeners]]
name = "ws"
bind = "{host}:8083"
protocol = "mqtt-ws"
[[listeners]]
name = "wss"
bind = "{host}:8084"
protocol = "mqtt-ws"
tls = {{ cert = "server.crt", key = "server.key" }}
"""


class TierFromInit(Tidegate):
    """Runs the files of `tidegate init`, with two listeners for WebSocket added as in the guide."""

    async def init(self, has_holds):
        folder, brokers = self._folder / "tier", ",".join(endpoint.address for endpoint in self.endpoints)
        await run(self.binary, "init", str(folder), "--brokers", brokers, "--tier", ",".join(self.hosts))
        self.instances = [InstanceWithToken(f"lb-{number}", host, folder) for number, host in enumerate(self.hosts, 1)]
        self.processes = {index: instance.processes for index, instance in enumerate(self.instances)}
        for instance in self.instances:
            holds = f'[goodbye]\nhold = "{USUAL_HOLD_S}s"\n' if has_holds else ""
            instance.write_config(instance.config.read_text() + WEBSOCKET_LISTENERS.format(host=instance.host) + holds)

    def _start_process(self, instance):
        self.instances[instance].spawn(self.binary)


async def history(member):
    """Returns the connections of the instance and of each broker in steps of 10 s, the oldest first."""
    view = await member.get("history?span=1h&points=360")
    tracks = {each["instance"]: each for each in view["instances"]} | {each["address"]: each for each in view["endpoints"]}
    return {name: [count for count in track["connections"] if count is not None] for name, track in tracks.items()}


async def events(member):
    return {(event["at_ms"], event["text"]) for event in (await member.get("events?limit=1024"))["events"]}


async def stored_orders(site):
    """Returns the orders and bans of each instance, and their effects on its brokers."""
    found = []
    for member in site.tier.instances:
        seen = await picture(member)
        effects = {each["address"]: (each["drain"], each["weight"], each["max_connections"]) for each in await member.endpoints()}
        found.append((seen["orders"], seen["bans"], effects))
    return found


async def give_orders(site, number):
    """Gives one of each kind that is stored. Returns all orders, when all instances have them."""
    address = site.tier.endpoints[number].address
    await site.tier.command("weight", address, "2")
    await site.tier.command("max", address, "1000")
    await site.tier.command("drain", address)
    await site.tier.command("ban", f"192.0.2.{number + 1}" if number else BANNED)

    def are_complete(found):
        expected = (3 * (number + 1), number + 1, (True, 2, 1000))
        return all((len(orders), len(bans), effects[address]) == expected for orders, bans, effects in found)

    return await eventually(lambda: stored_orders(site), are_complete)


BANNED = "127.3.4.1"
UNBANNED = "127.3.4.2"
CONNACK_ACCEPTED = b"\x20\x02\x00\x00"


async def log_in(host, source, client_id):
    """Returns the CONNACK, or nothing if the instance closes the connection. Raises OSError if the instance is not reached."""
    try:
        with contextlib.closing(await Target(host, source=source).open()) as stream:
            stream.write(connect(Connect(client_id)))
            answer = await stream.read(len(CONNACK_ACCEPTED))
            stream.write(DISCONNECT)
            return answer
    except ConnectionRefusedError:
        raise
    except ConnectionError:
        return b""


class Watch:
    """Logs in at one instance and asks it for problems, again and again, and collects the answers."""

    def __init__(self, member):
        self.member = member
        self.banned, self.unbanned, self.reports = [], [], []

    async def knock(self):
        """The address without a ban shows that a login of this kind is answered."""
        for number in itertools.count():
            self.banned.append(await log_in(self.member.host, BANNED, "banned"))
            if number % 50 == 0:
                self.unbanned.append(await log_in(self.member.host, UNBANNED, f"unbanned-{self.member.name}-{time.monotonic_ns()}"))
            await asyncio.sleep(0.01)

    async def ask_for_problems(self):
        while True:
            # A request can meet the moment of the takeover.
            with contextlib.suppress(OSError):
                problems = (await self.member.get("problems?tier"))["problems"]
                self.reports.append({each["text"] for each in problems if each["cause"] != "clients_refused"})
            await asyncio.sleep(0.5)

    async def assert_measures(self):
        """Waits for further answers of each kind. Without any, the watch would find no harm either."""
        answers = {"reports of problems": self.reports, "banned logins": self.banned, "logins without a ban": self.unbanned}
        before = {name: len(each) for name, each in answers.items()}
        await eventually(lambda: [name for name, each in answers.items() if len(each) == before[name]], lambda missing: not missing)


@pytest.mark.timed
@pytest.mark.parametrize("has_holds", [False, True], ids=["with the defaults", "with holds"])
async def test_a_mixed_tier_is_upgraded_and_rolled_back_without_harm(bed, released, has_holds):
    """Plain clients keep their one connection throughout, also over WebSocket.

    Those with TLS reconnect, and the brokers share no sessions, so a lost hold is a will. An old process without holds publishes the
    will of each, before that client is back.
    """
    site = Site(0, TierFromInit, Layout(INSTANCES, (1,) * 5), bed.folder)
    site.tier.binary = released
    await site.tier.init(has_holds)
    async with site.running():
        for transport, version, instance in itertools.product(Transport, (Version.V3_1_1, Version.V5), range(INSTANCES)):
            for number in range(10):
                site.add_client(ClientKind(has_will=True, retry_s=0.2, talks=number < 2, version=version, transport=transport), instance)
        await site.all_connected()
        plain = [client for client in site.clients if not client.kind.transport.has_tls]
        for member in site.tier.instances:
            await eventually(lambda: history(member), lambda tracks: len(tracks) == 6 and all(map(any, tracks.values())))

        for number, (way, next_binary) in enumerate((("upgraded", binary()), ("rolled back", released))):
            orders = await give_orders(site, number)
            site.tier.binary = next_binary
            watches = [Watch(member) for member in site.tier.instances]
            watchers = [asyncio.create_task(watch.ask_for_problems()) for watch in watches]
            watchers += [asyncio.create_task(watch.knock()) for watch in watches]
            closed_before, wills_before = site.ledger.dropped(), len(site.ledger.wills)
            unheld = [] if has_holds else [client.id for client in site.clients if client.kind.transport.has_tls]
            for instance, member in enumerate(site.tier.instances):
                await watches[instance].assert_measures()
                closed = site.ledger.dropped()
                old, old_history, old_events = member.process, await history(member), await events(member)
                await site.tier.upgrade(instance)
                new_history = await history(member)
                assert {name: new_history[name][: len(points)] for name, points in old_history.items()} == old_history
                assert old_events and old_events <= await events(member)
                for listener, transport in (("mqtt", Transport.TCP), ("ws", Transport.WS)):
                    own = sum(client.instance == instance and client.kind.transport == transport for client in plain)
                    await eventually(lambda: member.get(f"clients?listener={listener}"), lambda view: len(view["clients"]) == own)
                # The release serves no old process, so that closes its clients by itself.
                if next_binary != released:
                    await throughout(KEPT_S, site.ledger.dropped, lambda count: count == closed)
                    if member is site.tier.instances[-1]:
                        await site.tier.command("retire")
                    else:
                        old.send_signal(signal.SIGTERM)
                await old.ended()
                assert old.exit_code == 0
                print(f"\n{member.name} has kept {len(old_events)} events and {sum(map(len, old_history.values()))} history points", end="")
                await site.all_connected()
            # A will that was not cancelled appears only now.
            await asyncio.sleep(USUAL_HOLD_S + 2)
            await asyncio.gather(*(watch.assert_measures() for watch in watches))
            for watcher in watchers:
                assert watcher.cancel(), watcher.exception()
            banned = [answer for watch in watches for answer in watch.banned]
            unbanned = [answer for watch in watches for answer in watch.unbanned]
            reports = [report for watch in watches for report in watch.reports]
            wills = collections.Counter(will.attempt.client_id for will in site.ledger.wills[wills_before:])
            harm = {
                f"banned logins answered, of {len(banned)}": sum(map(bool, banned)),
                f"logins without a ban not accepted, of {len(unbanned)}": sum(answer != CONNACK_ACCEPTED for answer in unbanned),
                f"problems, in {len(reports)} reports": sorted(set().union(*reports)),
                "plain clients cut": sum(len(client.attempts) > 1 or client.broker is None for client in plain),
                "failed connects": sum(not attempt.is_accepted for attempt in site.ledger.attempts),
                "false wills": (wills - collections.Counter(unheld)).total(),
                "missing wills": (collections.Counter(unheld) - wills).total(),
                "clients shown as offline": len(site.wrong_presence()),
                "instances with other orders": sum(map(operator.ne, await stored_orders(site), orders)),
            }
            # Until the next release has its number, only the commits differ.
            versions = {"{version} (commit {commit})".format_map(await member.get("status")) for member in site.tier.instances}
            closed = site.ledger.dropped() - closed_before
            print(f"\n{way} to {', '.join(versions)} under {len(site.clients)} clients with wills: {closed} closed, {wills.total()} wills")
            print(harm)
            assert not any(harm.values())
            assert closed == len(site.clients) - len(plain)
            assert versions == {(await call(next_binary, "version")).stdout.strip().removeprefix("tidegate ")}
        assert site.tier.logged_errors() == []

        # With all instances stopped, only the files have the orders. Each release reads those of the other.
        # History and events are only in memory.
        for client in site.clients:
            client.leave(is_orderly=True)
        for number, next_binary in ((2, binary()), (3, released)):
            orders = await give_orders(site, number)
            await asyncio.gather(*map(site.tier.stop, range(INSTANCES)))
            site.tier.binary = next_binary
            await asyncio.gather(*map(site.tier.start, range(INSTANCES)))
            assert await stored_orders(site) == orders
        print("after a restart of all instances with the other release, in both directions: all orders and bans are there")
