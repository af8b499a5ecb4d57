"""Incidents in a scene. Each is a context that begins it and ends it, with the words of the problem that it must give."""

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from .. import firewall
from ..connection import Connection
from ..fake_broker import FakeBroker
from ..instance import GOSSIP_PORT
from ..mqtt import Connect, Message
from ..process import Process, until_ready
from ..stream import open_stream
from .scene import Scene


@dataclass(frozen=True)
class Fault:
    name: str
    # A regular expression for the beginning of its problem.
    words: str
    is_error: bool
    during: Callable[[Scene], contextlib.AbstractAsyncContextManager[None]]
    needs_dns: bool


def fault(words: str, *, is_error: bool, needs_dns: bool = False) -> Callable[[Callable[[Scene], AsyncIterator[None]]], Fault]:
    return lambda steps: Fault(steps.__name__.replace("_", "-"), words, is_error, contextlib.asynccontextmanager(steps), needs_dns)


@fault(r"broker 127\.40\.2\.11:1883 is down", is_error=True)
async def dead_broker(scene: Scene) -> AsyncIterator[None]:
    scene.brokers[0].kill()
    yield
    await scene.brokers[0].start()


@fault(r"broker 127\.40\.2\.12:1883 fails all clients", is_error=True)
async def hung_broker(scene: Scene) -> AsyncIterator[None]:
    # Least connections sends new clients to the emptiest broker. A hung one that gets none shows nothing to the default probe.
    await scene.instances[0].command("weight", scene.address(1), "3")
    scene.brokers[1].stall()
    yield
    scene.brokers[1].resume()


@fault(r"pool brokers has no working broker", is_error=True)
async def all_brokers_dead(scene: Scene) -> AsyncIterator[None]:
    for broker in scene.brokers:
        broker.kill()
    yield
    await asyncio.gather(*(broker.start() for broker in scene.brokers))


@fault(r"2 brokers have lost their clients and left DNS", is_error=False, needs_dns=True)
async def crashed_brokers_leave_dns(scene: Scene) -> AsyncIterator[None]:
    """As in Docker and Kubernetes, where their replacements get other addresses."""
    for broker in scene.brokers[:2]:
        broker.kill()
    scene.name_server.publish(scene.broker_hosts[2:])
    yield
    for _ in range(2):
        await scene.add_broker()
    scene.name_server.publish(scene.broker_hosts[2:])


@fault(r"(the brokers of pool brokers refuse|broker \S+ refuses) all logins", is_error=True)
async def logins_refused(scene: Scene) -> AsyncIterator[None]:
    for index in range(len(scene.brokers)):
        await scene.restart_broker(index, "allow_anonymous false")
    yield
    for index in range(len(scene.brokers)):
        await scene.restart_broker(index)


@fault(r"broker 127\.40\.2\.13:1883 is slow", is_error=False)
async def slow_broker(scene: Scene) -> AsyncIterator[None]:
    # mosquitto cannot be made to answer late.
    scene.brokers[2].kill()
    slow = FakeBroker(scene.broker_hosts[2], connack_delay_s=2.0)
    await slow.start()
    await scene.instances[0].command("weight", scene.address(2), "3")
    yield
    slow.connack_delay_s = 0.0


@fault(r"instance lb-3 is lost", is_error=True)
async def dead_instance(scene: Scene) -> AsyncIterator[None]:
    scene.instances[2].kill()
    yield
    await scene.start(2)


@fault(r"instance lb-2 reaches no broker", is_error=True)
async def instance_without_brokers(scene: Scene) -> AsyncIterator[None]:
    source = scene.instances[1].host
    scene.pool_settings = f'source_addresses = ["{source}"]'
    scene.write_config(1)
    scene.pool_settings = ""
    await scene.instances[1].command("reload")
    async with firewall.filtering(f"ip saddr {source} ip daddr 127.40.2.0/24 tcp flags == syn reject with tcp reset"):
        yield


@fault(r"instance (lb-3|127\.40\.1\.13:7946) has another cluster key", is_error=False)
async def wrong_key(scene: Scene) -> AsyncIterator[None]:
    scene.instances[2].kill()
    await scene.start(2, keys="other.keys")
    yield
    scene.write_config(2)
    await scene.instances[2].command("reload")


@fault(r"subscriber archive does not read", is_error=False)
async def stalled_subscriber(scene: Scene) -> AsyncIterator[None]:
    log, host = scene.folder / "subscriber.log", scene.instances[1].host
    subscriber = Process(log, "mosquitto_sub", "-h", host, "-i", "archive", "-k", "600", "-t", "bulk", "-F", "%l")
    publishers = [await Connection.open(await open_stream(each), Connect("bulk")) for each in scene.broker_hosts]

    def publish(count: int, size: int) -> None:
        for publisher in publishers * count:
            publisher.publish(Message("bulk", bytes(size)))

    async def has_subscribed() -> bool:
        publish(1, 1)
        return bool(subscriber.output())

    await until_ready("the subscriber receives", has_subscribed)
    subscriber.send_signal(signal.SIGSTOP)
    # More than the socket buffers on the way hold.
    publish(120, 100_000)
    yield
    subscriber.send_signal(signal.SIGCONT)


@fault(r"client id twin is used by two clients", is_error=False)
async def shared_client_id(scene: Scene) -> AsyncIterator[None]:
    # These brokers share no sessions, so both clients have to be on one.
    for index in (1, 2):
        await scene.instances[0].command("drain", scene.address(index))
    twins = [scene.spawn(scene.stay("twin", 0)) for _ in range(2)]
    yield
    twins[0].cancel()


@fault(r"instance lb-2 has a configuration file that is not in force", is_error=False)
async def forgotten_reload(scene: Scene) -> AsyncIterator[None]:
    scene.pool_settings = "attempts_max = 4"
    scene.write_config(1)
    scene.pool_settings = ""
    yield
    scene.write_config(1)


async def send_garbage(scene: Scene) -> None:
    """Datagrams of a stranger to this scene's first instance: random ones, and ones with the header of the tier and an unknown key."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as stranger:
        stranger.bind(("127.9.9.9", GOSSIP_PORT))
        while True:
            for head in (b"", HEADER):
                stranger.sendto(head + os.urandom(40) + b"instance <b>evil</b> is lost", (scene.instances[0].host, GOSSIP_PORT))
            await asyncio.sleep(0.5)


# Magic, version, kind, part, parts, and the tag of the default cluster id: see crates/gossip/src/datagram.rs.
HEADER = bytes([0x7D, 1, 3, 0, 1, 0, 0, 0]) + bytes.fromhex("a652cafe")

# The faults of each incident, the worst first.
INCIDENTS: list[tuple[Fault, ...]] = [
    (dead_broker,),
    (hung_broker,),
    (all_brokers_dead,),
    (crashed_brokers_leave_dns,),
    (logins_refused,),
    (slow_broker,),
    (dead_instance,),
    (instance_without_brokers,),
    (wrong_key,),
    (stalled_subscriber,),
    (shared_client_id,),
    (dead_broker, dead_instance),
    (logins_refused, dead_instance),
    (dead_broker, slow_broker),
    (hung_broker, wrong_key),
    (dead_instance, stalled_subscriber),
]

# Not an incident of its own: more problems than stand above the tables.
MANY = (dead_instance, stalled_subscriber, shared_client_id, forgotten_reload)
