"""Cuts one node off a cluster of RabbitMQ, and counts the messages that clients miss behind tidegate and behind HAProxy."""

import asyncio
import contextlib
import os
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

from ..instance import ADMIN_PORT, Instance
from ..process import Process, SetupError, run, until, until_ready
from ..runs import has_own_namespace
from ..stream import Target
from ..subscribers import Subscribers

NETWORK = "10.77.0"
NODES = [f"{NETWORK}.{last}" for last in (11, 12, 13)]
# It runs, and has not joined the cluster.
STRANGER = f"{NETWORK}.14"
CLIENTS, LATER_CLIENTS = 60, 30
SPLIT_S, MESSAGE_EVERY_S = 90, 0.5
EMPTY_AFTER = "5s"
# To notice the split, and its end.
LIMIT_S = 25
START_TIMEOUT_S = 600


class Node:
    """A RabbitMQ in a network namespace of its own. Its other processes end with the first, because they share a PID namespace."""

    def __init__(self, host: str, peers: list[str], folder: Path) -> None:
        self.host = host
        home = folder / host
        home.mkdir()
        (home / "plugins").write_text("[rabbitmq_mqtt].\n")
        lines = [
            "loopback_users = none",
            "log.console = true",
            "log.file = false",
            "cluster_formation.peer_discovery_backend = classic_config",
        ]
        lines += [f"cluster_formation.classic_config.nodes.{number} = rabbit@{peer}" for number, peer in enumerate(peers, 1)]
        (home / "rabbitmq.conf").write_text("\n".join(lines) + "\n")
        settings = {
            "NODENAME": f"rabbit@{host}",
            "USE_LONGNAME": "true",
            "CONFIG_FILE": home / "rabbitmq.conf",
            "ENABLED_PLUGINS_FILE": home / "plugins",
            "MNESIA_BASE": home / "data",
            "LOG_BASE": home,
            "SERVER_ADDITIONAL_ERL_ARGS": "+S 1 -setcookie testbed",
        }
        environment = [f"HOME={home}", *(f"RABBITMQ_{name}={value}" for name, value in settings.items())]
        script = f"until ip address add {host}/24 dev eth0 2>/dev/null; do sleep 0.1; done; ip link set lo up; ip link set eth0 up; rabbitmq-server"
        isolated = ["unshare", "--net", "--pid", "--fork", "--kill-child"]
        self.process = Process(folder / f"{host}.log", *isolated, "env", *environment, "sh", "-c", script)

    async def start(self) -> None:
        pid, outside = self.process.pid, f"node{self.host.rpartition('.')[2]}"
        await until(lambda: os.readlink(f"/proc/{pid}/ns/net") != os.readlink("/proc/self/ns/net"), START_TIMEOUT_S)
        await run("ip", "link", "add", outside, "up", "master", "switch", "type", "veth", "peer", "name", "eth0", "netns", str(pid))
        await until(lambda: "Server startup complete" in self.process.output() or self.process.exit_code is not None, START_TIMEOUT_S, 0.5)
        if "Server startup complete" not in self.process.output():
            raise SetupError(f"RabbitMQ at {self.host} has not started:\n{self.process.output()[-2000:]}")

    async def cut_from(self, peers: list[str]) -> None:
        """Resets the connections between the nodes. If packets were dropped, TCP would deliver them after a short split."""
        hosts = ", ".join(peers)
        chain = "add table ip split; add chain ip split in { type filter hook input priority 0; }"
        await self._nft(f"{chain}; add rule ip split in ip saddr {{ {hosts} }} ip protocol tcp reject with tcp reset")

    async def heal(self) -> None:
        await self._nft("delete table ip split")

    async def _nft(self, rules: str) -> None:
        await run("nsenter", f"--net=/proc/{self.process.pid}/ns/net", "nft", rules)


def configure(instance: Instance, brokers: list[str], routing: str) -> None:
    instance.write_config(
        f'admin.bind = "{instance.host}:{ADMIN_PORT}"\n[[listeners]]\nbind = "{instance.host}:1883"\n'
        f"[pools.brokers]\nendpoints = {[f'{host}:1883' for host in brokers]}\n"
        f'[pools.brokers.health.routing]\ntopic = "tidegate/probe"\n{routing}'
    )


def start_haproxy(host: str, folder: Path) -> Process:
    lines = ["defaults", "mode tcp", "timeout connect 2s", "timeout client 1h", "timeout server 1h", "listen mqtt", f"bind {host}:1883"]
    lines += ["balance leastconn", *(f"server {node} {node}:1883 check" for node in NODES)]
    (folder / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    return Process(folder / "haproxy.log", "haproxy", "-db", "-f", str(folder / "haproxy.cfg"))


async def seconds_until(condition: Callable[[], Awaitable[bool]]) -> float:
    began = time.monotonic()
    while not await condition() and time.monotonic() < began + 4 * LIMIT_S:
        await asyncio.sleep(0.2)
    return time.monotonic() - began


class Trial:
    """The same nodes behind three balancers, each with clients of its own."""

    def __init__(self, folder: Path, cleanup: contextlib.AsyncExitStack) -> None:
        self.folder, self.cleanup = folder, cleanup
        self.plain, self.emptying = Instance("plain", "127.0.0.10", folder), Instance("emptying", "127.0.0.11", folder)
        self.groups: dict[str, Subscribers] = {}
        self.failures = 0

    async def start(self) -> None:
        await run("ip", "link", "add", "switch", "up", "type", "bridge")
        await run("ip", "address", "add", f"{NETWORK}.1/24", "dev", "switch")
        self.nodes = [Node(host, NODES, self.folder) for host in NODES] + [Node(STRANGER, [STRANGER], self.folder)]
        for node in self.nodes:
            self.cleanup.callback(node.process.kill)
        await asyncio.gather(*(node.start() for node in self.nodes))
        self.cleanup.callback(start_haproxy("127.0.0.12", self.folder).kill)
        for instance, routing in ((self.plain, ""), (self.emptying, f'empty_after = "{EMPTY_AFTER}"\n')):
            configure(instance, NODES, routing)
            self.cleanup.callback(instance.spawn().kill)
            await until_ready("tidegate is ready", instance.is_ready)
        await asyncio.sleep(10)
        fronts = {"HAProxy": "127.0.0.12", "tidegate": self.plain.host, f"tidegate, empty_after {EMPTY_AFTER}": self.emptying.host}
        for number, (label, host) in enumerate(fronts.items()):
            group = await self.cleanup.enter_async_context(Subscribers(f"group{number}", [Target(host, 1883)]).running())
            await group.attach_application(Target(NODES[0], 1883))
            await group.join(CLIENTS)
            self.groups[label] = group

    def report(self, is_right: bool, text: str) -> None:
        self.failures += not is_right
        print(f"{'ok    ' if is_right else 'FAILED'} {text}")

    async def splits(self) -> list[str]:
        return [each["text"] for each in (await self.plain.get("problems"))["problems"] if each["cause"] == "brokers_split"]

    async def publish(self, seconds: float) -> None:
        for _ in range(int(seconds / MESSAGE_EVERY_S)):
            for group in self.groups.values():
                group.publish()
            await asyncio.sleep(MESSAGE_EVERY_S)

    async def split(self) -> None:
        async def is_named() -> bool:
            return any(text.startswith(NODES[2]) for text in await self.splits())

        async def is_used() -> bool:
            return (await self.plain.endpoints())[2]["state"] == "up"

        self.report(not await self.splits(), f"the whole cluster shows no split; clients: {await self.plain.connections()}")
        await self.nodes[2].cut_from(NODES[:2])
        publishing = asyncio.create_task(self.publish(SPLIT_S))
        took_s = await seconds_until(is_named)
        self.report(took_s <= LIMIT_S, f"after {took_s:.0f} s: {await self.splits()}")
        before = await self.plain.connections()
        await asyncio.gather(*(group.join(LATER_CLIENTS, must_succeed=False) for group in self.groups.values()))
        await until(lambda: self.groups["tidegate"].absent() == 0, LIMIT_S)
        await self.plain.command("level")
        await publishing
        after = await self.plain.connections()
        self.report(after[2] <= before[2], f"{LATER_CLIENTS} new clients and `level`: from {before} to {after}")
        await asyncio.sleep(2)
        print(f"       messages missed in {SPLIT_S} s:")
        for label, group in self.groups.items():
            print(f"       {label:<28}{group.missed():>6} of {group.due()}; {group.absent()} clients are not subscribed")
        await self.nodes[2].heal()
        took_s = await seconds_until(is_used)
        self.report(took_s <= LIMIT_S, f"{took_s:.0f} s after the network has healed, the node is used again")

    async def add_stranger(self) -> None:
        configure(self.plain, [*NODES, STRANGER], "")
        self.plain.process.send_signal(signal.SIGHUP)
        for _ in range(LATER_CLIENTS):
            await self.groups["tidegate"].join(1)
            await asyncio.sleep(1)
        picks = (await self.plain.endpoints())[3]["picks_total"]
        self.report(picks == 0, f"a fourth node that has not joined got {picks} of {LATER_CLIENTS} clients: {await self.splits()}")


async def main() -> int:
    if not has_own_namespace():
        raise SetupError("the nodes need the right to network namespaces")
    async with contextlib.AsyncExitStack() as cleanup:
        trial = Trial(Path(cleanup.enter_context(tempfile.TemporaryDirectory())), cleanup)
        await trial.start()
        await trial.split()
        await trial.add_stranger()
        return 1 if trial.failures else 0


if __name__ == "__main__":
    try:
        sys.exit(asyncio.run(main()))
    except SetupError as error:
        print(error, file=sys.stderr)
        sys.exit(2)
