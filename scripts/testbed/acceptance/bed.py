"""The servers of one test, and waiting for conditions.

In the configuration of any server, $folder stands for the folder of the test. In tidegate's, $host and $name are those of the instance.
"""

import asyncio
import contextlib
import inspect
import json
import socket
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from string import Template
from typing import Any

from ..broker import Broker
from ..fake_broker import FakeBroker
from ..instance import ADMIN_PORT, GOSSIP_PORT, Instance, Json, binary
from ..machine import packaged
from ..process import SETUP_TIMEOUT_S, Process, run
from ..stream import Transport

REPOSITORY = Path(__file__).parents[3]

# The address of a single instance, and those of a tier.
LB = "127.0.0.10"
TIER = (LB, "127.0.0.11", "127.0.0.12")
SEEDS = TIER[:2]
# The addresses of brokers.
A, B, C, D = "127.0.0.21", "127.0.0.22", "127.0.0.23", "127.0.0.24"
# The address of HAProxy or NGINX.
PROXY = "127.0.0.30"
DNS = "127.0.0.53"

SERVER_NAMES = "subjectAltName=" + ",".join(
    [f"DNS:{name}" for name in ("localhost", "mqtt.example.test", "b.example", "deep.b.example", "other.example")]
    + [f"IP:{address}" for address in (*TIER, PROXY, "::1")]
)

# Turns holds on. It goes before the first table of a configuration.
HOLDS = 'goodbye.hold = "30s"\n'

HAPROXY_DEFAULTS = """\
defaults
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
"""
NGINX_MAIN = """\
daemon off;
master_process off;
# In a user namespace, root is the only user that it can give its folders to.
user root;
pid $folder/nginx.pid;
error_log stderr;
events { worker_connections 4096; }
"""
# For an `http` block. By default, NGINX writes to folders of the system.
NGINX_HTTP = "access_log off;\n" + "".join(
    f"{kind}_temp_path $folder/{kind};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
)


class Bed:
    """Each method that starts a server returns when that listens. `cleanup` ends them all."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.cleanup = contextlib.ExitStack()
        # The ports of the brokers and instances that it starts.
        self.broker_port = Transport.TCP.value
        self.admin_port = ADMIN_PORT
        self.gossip_port = GOSSIP_PORT

    def avoid_usual_ports(self) -> None:
        """Moves brokers, the API and gossip to free ports, for a test that also runs without a network namespace."""
        self.broker_port = self.free_port()
        self.admin_port = self.free_port()
        self.gossip_port = self.free_port()

    def free_port(self) -> int:
        """Returns a port that is free for TCP and UDP on all addresses of IPv4.

        A socket that does not listen keeps it until the test ends. The kernel then gives the port to nobody else, and servers can bind it.
        """
        while True:
            tcp = self.cleanup.enter_context(socket.socket())
            tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            tcp.bind(("", 0))
            with contextlib.suppress(OSError), socket.socket(type=socket.SOCK_DGRAM) as udp:
                udp.bind(tcp.getsockname())
                return tcp.getsockname()[1]

    def write(self, name: str, text: str) -> Path:
        (self.folder / name).write_text(Template(text).safe_substitute(folder=self.folder))
        return self.folder / name

    def read(self, name: str) -> str:
        return (self.folder / name).read_text(errors="replace")

    def start(self, name: str, *command: str) -> Process:
        process = Process(self.folder / f"{name}.log", *command)
        self.cleanup.callback(process.kill)
        return process

    async def mosquitto(self, *hosts: str, settings: tuple[str, ...] = ()) -> Broker:
        broker = Broker(hosts, self.folder, [Template(line).substitute(folder=self.folder) for line in settings], self.broker_port)
        self.cleanup.callback(broker.kill)
        await broker.start()
        return broker

    async def mosquittos(self, *hosts: str) -> list[Broker]:
        """Starts brokers that know nothing of each other."""
        return await asyncio.gather(*map(self.mosquitto, hosts))

    async def fake(self, broker: FakeBroker) -> FakeBroker:
        self.cleanup.callback((await broker.start()).close)
        return broker

    async def haproxy(self, text: str, port: int) -> Process:
        process = self.start("haproxy", "haproxy", "-db", "-f", str(self.write("haproxy.cfg", text)))
        await eventually(lambda: listens(PROXY, port))
        return process

    async def nginx(self, text: str, port: int) -> Process:
        config = self.write("nginx.conf", nginx_main() + text)
        process = self.start("nginx", "nginx", "-e", "stderr", "-p", str(self.folder), "-c", str(config))
        await eventually(lambda: listens(PROXY, port))
        return process

    async def dnsmasq(self, *options: str) -> Process:
        """Serves example.test from the file "hosts", which it reads again on SIGHUP."""
        own = ["--no-daemon", "--conf-file=/dev/null", "--port=5353", f"--listen-address={DNS}", "--bind-interfaces", "--log-queries"]
        names = ["--no-resolv", "--no-hosts", f"--addn-hosts={self.folder}/hosts", "--local=/example.test/"]
        process = self.start("dnsmasq", "dnsmasq", *own, *names, *options)
        await eventually(lambda: listens(DNS, 5353))
        return process

    def instance(self, name: str = "lb", host: str = LB) -> Instance:
        """Returns an instance that is neither configured nor started."""
        instance = Instance(name, host, self.folder, self.admin_port)
        self.cleanup.callback(instance.kill)
        return instance

    async def tidegate(self, text: str) -> Instance:
        instance = self.instance()
        configure(instance, text)
        await start(instance)
        return instance

    async def tier(
        self,
        text: str,
        hosts: tuple[str, ...] = TIER,
        other_binary: str | None = None,
        token_file: Path | None = None,
        seeds: tuple[str, ...] = SEEDS,
    ) -> list[Instance]:
        """Starts the members of a cluster, and waits until they know each other."""
        await run(other_binary or binary(), "keygen", str(self.folder / "gossip.keys"))
        members = [self.instance(f"lb-{index}", host) for index, host in enumerate(hosts)]
        for member in members:
            member.token_file = token_file
            configure(member, cluster(self.gossip_port, seeds) + text)
        await asyncio.gather(*(start(member, other_binary) for member in members))
        for member in members:
            await eventually(lambda: member.get("status"), lambda status: status["members"] == len(members))
        return members


def cluster(gossip_port: int, seeds: tuple[str, ...] = SEEDS) -> str:
    return f"""\
cluster.bind = "$host:{gossip_port}"
cluster.seeds = {json.dumps([f"{seed}:{gossip_port}" for seed in seeds])}
cluster.keys_file = "gossip.keys"
"""


CLUSTER = cluster(GOSSIP_PORT)


def configure(instance: Instance, text: str, admin: str | None = None) -> None:
    """Adds the name and the address of the API. So `text` has to use dotted keys for the tables `instance` and `admin`."""
    admin = admin or f"$host:{instance.admin_port}"
    text = f'instance.name = "$name"\nadmin.bind = "{admin}"\n{text}'
    instance.write_config(Template(text).substitute(name=instance.name, host=instance.host, folder=instance.config.parent))


async def start(instance: Instance, other_binary: str | None = None, wrapper: tuple[str, ...] = ()) -> Process:
    """Starts a process, which takes over if the instance has one and a hand-over socket. Returns when it serves."""
    process = instance.spawn(other_binary, wrapper)
    await eventually(lambda: process.exit_code is not None or " started instance" in process.output())
    assert process.exit_code is None, process.output()
    return process


def nginx_main() -> str:
    return f"load_module {packaged('/usr/lib/nginx/modules/ngx_stream_module.so')};\n{NGINX_MAIN}"


async def listens(host: str, port: int) -> bool:
    """Asks the kernel, because a connection would appear in the server's log."""
    return bool(await run("ss", "-Hltun", f"src {host} and sport = :{port}"))


async def established(selection: str) -> int:
    """Counts the TCP connections that match a filter of ss."""
    return len((await run("ss", "-Htn", "state", "established", selection)).splitlines())


async def endpoint(instance: Instance, host: str, pool: str | None = None) -> Json:
    """Returns the API's view of the first endpoint on a host; an empty one if there is none."""
    return next((each for each in await instance.endpoints(pool) if each["address"].startswith(f"{host}:")), {})


async def ended_holds(tier: Sequence[Instance], how: str) -> int:
    """Counts those of the latest processes. `how` is "released" if the will was cancelled for a client that came back."""
    return sum([await member.metric("held_wills_ended_total", how=how) for member in tier])


async def until_endpoint(instance: Instance, host: str, condition: Callable[[Json], object], pool: str | None = None) -> Json:
    __tracebackhide__ = True
    return await eventually(lambda: endpoint(instance, host, pool), lambda view: view and condition(view))


async def until_up(instance: Instance, count: int) -> None:
    """Waits until the instance has so many endpoints, and all are up."""
    __tracebackhide__ = True
    await eventually(instance.endpoints, lambda endpoints: [each["state"] for each in endpoints] == ["up"] * count)


async def eventually(read: Callable[[], Any], condition: Callable[[Any], object] = bool, within_s: float = SETUP_TIMEOUT_S) -> Any:
    """Reads a value until it meets the condition, and returns it. `read` may be async, and may raise OSError until a server listens."""
    __tracebackhide__ = True
    deadline = time.monotonic() + within_s
    while True:
        is_last = time.monotonic() > deadline
        try:
            if condition(value := await _value(read)):
                return value
        except OSError as error:
            value = error
        assert not is_last, f"not within {within_s} s; the last value: {value!r}"
        await asyncio.sleep(0.05)


async def throughout(seconds: float, read: Callable[[], Any], condition: Callable[[Any], object] = bool) -> None:
    """Asserts that a value meets the condition for a while."""
    __tracebackhide__ = True
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        value = await _value(read)
        assert condition(value), f"not for {seconds} s: {value!r}"
        await asyncio.sleep(0.1)


async def _value(read: Callable[[], Any]) -> Any:
    value = read()
    return await value if inspect.isawaitable(value) else value
