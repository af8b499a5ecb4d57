"""With the default settings, old processes keep their clients, fire no alert, and obey the commands that close clients."""

import asyncio
import contextlib
import json
import ssl
from collections.abc import Sequence

import pytest

from ..certificates import Authority
from ..connection import Connection
from ..instance import Instance, binary, http_get
from ..mqtt import Connect, Message
from ..process import run
from ..stream import Target
from .bed import LB, PROXY, REPOSITORY, TIER, A, B, Bed, eventually, start, throughout, until_up

CONFIG = """
instance.workers = 1
instance.handover = "$name.sock"
[[listeners]]
bind = "$host:1883"
[[listeners]]
bind = "$host:8883"
tls = { cert = "listener.pem", key = "listener.key" }
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883"]
"""
UPGRADES = 5
# For each process, with TLS and without.
DEVICES = 20
BANNED = "127.0.0.99"
PROMETHEUS_PORT = 9091


class Device:
    """Has a will, and does not reconnect."""

    def __init__(self, connection: Connection) -> None:
        self._reading = asyncio.create_task(self._read(connection))

    @classmethod
    async def connect(cls, name: str, tls: ssl.SSLContext | None, source: str | None = None) -> "Device":
        stream = await Target(LB, 8883 if tls else 1883, tls, source=source).open()
        return cls(await Connection.open(stream, Connect(name, keep_alive_s=60, will=Message(f"status/{name}", b"offline"))))

    @property
    def is_closed(self) -> bool:
        return self._reading.done()

    @staticmethod
    async def _read(connection: Connection) -> None:
        with contextlib.closing(connection), contextlib.suppress(OSError):
            await anext(connection.messages(), None)


class Generation:
    """The devices that connect to one process."""

    async def connect(self, number: int, tls: ssl.SSLContext) -> None:
        self.kicked = await Device.connect(f"kicked-{number}", tls)
        self.banned = await Device.connect(f"banned-{number}", tls, BANNED)
        self.with_tls = [await Device.connect(f"tls-{number}-{index}", tls) for index in range(DEVICES - 2)]
        self.plain = [await Device.connect(f"plain-{number}-{index}", None) for index in range(DEVICES)]

    def closed(self) -> int:
        return sum(device.is_closed for device in (self.kicked, self.banned, *self.with_tls, *self.plain))


async def record_wills(bed: Bed) -> list[str]:
    """Returns a list that gets the topic of each will."""
    wills: list[str] = []
    connection, is_subscribed = await Connection.open(await Target(B).open(), Connect("backend")), asyncio.Event()
    connection.subscribe("status/#", 0, is_subscribed.set)

    async def record() -> None:
        async for message in connection.messages():
            wills.append(message.topic)

    bed.cleanup.callback(asyncio.create_task(record()).cancel)
    await is_subscribed.wait()
    return wills


async def start_prometheus(bed: Bed, tier: Sequence[Instance]) -> None:
    targets = [f"{member.host}:{member.admin_port}" for member in tier]
    settings = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(REPOSITORY / "deploy/prometheus/rules.yml")],
        "scrape_configs": [{"job_name": "tidegate", "static_configs": [{"targets": targets}]}],
    }
    file = bed.write("prometheus.yml", json.dumps(settings))
    options = [f"--config.file={file}", f"--storage.tsdb.path={bed.folder}/data", f"--web.listen-address={PROXY}:{PROMETHEUS_PORT}"]
    bed.start("prometheus", "prometheus", *options)
    await eventually(lambda: series("up"), lambda found: len(found) == len(tier))


async def series(query: str) -> list[dict[str, str]]:
    status, body = await http_get(PROXY, PROMETHEUS_PORT, f"/api/v1/query?query={query}")
    if status != 200:
        raise ConnectionError(f"{query}: status {status}")
    return [found["metric"] for found in json.loads(body)["data"]["result"]]


async def change_gossip_key(bed: Bed, lb: Instance) -> None:
    """Takes the three steps of docs/tier.md."""
    former, new = bed.read("gossip.keys").strip(), (await run(binary(), "keygen")).strip()
    for keys in ((former, new), (new, former), (new,)):
        bed.write("gossip.keys", "\n".join(keys) + "\n")
        await lb.command("reload", "--all")


@pytest.mark.full
@pytest.mark.timed
async def test_five_upgrades_close_nobody_and_commands_reach_all_old_processes(bed: Bed, ca: Authority) -> None:
    await bed.mosquitto(A, B)
    lb, other = tier = await bed.tier(CONFIG, hosts=TIER[:2])
    await until_up(lb, 2)
    wills = await record_wills(bed)
    await start_prometheus(bed, tier)
    generations = [Generation() for _ in range(UPGRADES)]
    for number, generation in enumerate(generations):
        await generation.connect(number, ca.client())
        await start(lb)
        await eventually(lambda: lb.get("status"), lambda status: status["connections"] == 2 * (number + 1) * DEVICES)
    old = lb.processes[:-1]
    lb.write_config(lb.config.read_text() + "max_connections = 5000\n")
    other.write_config(other.config.read_text() + "max_connections = 5000\n")
    await change_gossip_key(bed, lb)

    # An alert is pending from the first moment of its condition, so this shows that none would fire later.
    await eventually(lambda: series("ALERTS"), lambda alerts: not alerts)
    await throughout(15, lambda: series("ALERTS"), lambda alerts: not alerts)
    assert [found for found in await series("last_over_time(ALERTS[1h])") if found["alertstate"] == "firing"] == []
    assert (await other.get("problems?tier"))["problems"] == []
    assert [line for member in tier for line in member.log.read_text().splitlines() if " WARN " in line or " ERROR " in line] == []
    assert (sum(generation.closed() for generation in generations), wills) == (0, [])
    counts = [await lb.metric(name) for name in ("connections_joined", "old_process_connections", "old_process_clients")]
    assert counts == [2 * UPGRADES * DEVICES, 0, UPGRADES * DEVICES]
    assert [listed["pid"] for listed in (await lb.get("status"))["old_processes"]] == [process.pid for process in old]
    print(f"\n{UPGRADES} upgrades and a key change under {2 * UPGRADES * DEVICES} clients: none closed, no will, no alert, no warning")
    print(f"each old process has {DEVICES} clients, and KiB of its own memory: {[process.status('RssAnon') for process in old]}")

    for number, generation in enumerate(generations):
        await other.command("kick", f"kicked-{number}")
        await eventually(lambda: generation.kicked.is_closed)
    await other.command("ban", BANNED)
    await eventually(lambda: all(generation.banned.is_closed for generation in generations))
    assert [generation.closed() for generation in generations] == [2] * UPGRADES
    await other.command("empty", f"{A}:1883")
    emptied = [sum(device.is_closed for device in generation.with_tls) for generation in generations]
    assert all(0 < count < DEVICES - 2 for count in emptied), emptied
    assert (await other.endpoints())[0]["cluster_connections"] == 0
    print(f"kick and ban have closed 1 client of each old process, and empty {emptied}")

    print(await other.command("retire"))
    await eventually(lambda: [process.exit_code for process in old], lambda codes: codes == [0] * UPGRADES)
    await eventually(lambda: all(device.is_closed for generation in generations for device in generation.with_tls))
