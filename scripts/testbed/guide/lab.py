"""The network of the guide, 10.0.0.0/16, on loopback: its brokers, its devices, and what happens between the commands."""

import asyncio
import contextlib
import itertools
import json
import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

from ..broker import Broker
from ..connection import Connection
from ..mqtt import Connect, Message
from ..process import SETUP_TIMEOUT_S, Process, SetupError, run, until
from ..stream import Target
from .pages import Section
from .shell import PageError, Shell

INSTANCES = {"lb-1": "10.0.0.5", "lb-2": "10.0.0.6", "lb-3": "10.0.0.7"}
BROKERS = ("10.0.0.11", "10.0.0.12", "10.0.0.13", "10.0.0.14")
ADDED_SEED = '"10.0.0.8:7946", '
DEVICES = 30
# The only user of the brokers is "device", the name that `Connect` sends.
PASSWORD = "secret"
RECONNECT_S = 1.0


class Lab:
    def __init__(self, folder: Path, shell: Shell) -> None:
        self._folder, self._shell = folder, shell
        self._brokers: dict[str, Broker] = {}
        for host in BROKERS:
            bridge = [f"connection from-{host}", f"address {BROKERS[0]}:1883", "topic # both 0"] if self._brokers else []
            self._brokers[host] = Broker([host], folder, [f"password_file {folder}/passwords", *bridge])
        self._devices: list[asyncio.Task[None]] = []
        self._connected: set[int] = set()
        self._stolen: Process | None = None
        self._with_open_listeners: dict[Path, str] = {}
        # What has happened before the first command of a section, by its heading.
        self.preparations: dict[str, Callable[[Section], Awaitable[None]]] = {
            "Connect clients": self._connect_devices,
            "Discover brokers by DNS": self._set_pool,
            "High availability with DNS round-robin": self._list_brokers_again,
            "Require client certificates": self._add_device_listener,
            "Close the other listeners": self._remove_open_listeners,
            "Change the configuration": self._restore_open_listeners_and_add_tables,
            "Add a WebSocket listener": self._add_tables_and_reload,
            "Lock out a device": self._connect_stolen_device,
            "Take a broker out of service": self._stop_stolen_device,
            "Add a broker": self._add_broker,
            "Replace or remove a broker": self._remove_broker,
            "Give a broker more clients": self._set_pool,
            "Restart an instance": self._stop_instance,
            "Add an instance": self._add_instance,
            "Remove an instance": self._remove_seed,
            "Upgrade tidegate": self._stop_added_instance,
            "Read the problems": self._crash_broker,
            "One device cannot connect": self._fail_devices,
            "A device was offline": self._log_as_json_and_kick,
            "An instance is lost": self._crash_instance,
            "An instance does not start": self._write_typo,
            "One file for all hosts": self._write_shared_file,
        }

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        await run("ip", "address", "add", "10.0.0.1/16", "dev", "lo")
        await run("mosquitto_passwd", "-c", "-b", f"{self._folder}/passwords", "device", PASSWORD)
        try:
            for broker in self._brokers.values():
                await broker.start()
            yield
        finally:
            for device in self._devices:
                device.cancel()
            for broker in self._brokers.values():
                broker.kill()

    async def devices_are_connected(self) -> None:
        """A reader takes longer between two commands than a device takes to reconnect."""
        if not await until(lambda: len(self._connected) == len(self._devices), SETUP_TIMEOUT_S):
            raise SetupError(f"only {len(self._connected)} of {len(self._devices)} devices are connected")

    async def _connect_devices(self, _: Section) -> None:
        for number in range(1, DEVICES + 1):
            self._devices.append(asyncio.create_task(self._device(number)))
            await self.devices_are_connected()

    async def _device(self, number: int) -> None:
        """Has a will, and tries the instances in turn. Those with an even number use TLS."""
        hosts = list(INSTANCES.values())
        fields = Connect(f"meter-{number}", keep_alive_s=60, will=Message(f"status/{number}", b"offline"), password=PASSWORD)
        # The server's certificate is replaced on the way.
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
        for attempt in itertools.count(number // 2):
            host, source = hosts[attempt % len(hosts)], f"10.0.1.{number}"
            target = Target(host, source=source) if number % 2 else Target(host, 8883, tls, source=source)
            with contextlib.suppress(OSError):
                connection = await Connection.open(await target.open(), fields)
                self._connected.add(number)
                async for _ in connection.messages():
                    pass
                self._connected.remove(number)
                connection.close()
            await asyncio.sleep(RECONNECT_S)

    async def _add_tables(self, section: Section) -> None:
        """Adds the section's example to the file of each instance, with that instance's address."""
        for name, host in INSTANCES.items():
            with self._file(name).open("a") as file:
                file.write("\n" + section.blocks["toml"].replace(INSTANCES["lb-1"], host))

    async def _add_tables_and_reload(self, section: Section) -> None:
        await self._add_tables(section)
        await self._shell.output_of("tidegate reload --all")

    async def _add_device_listener(self, section: Section) -> None:
        (self._folder / "devices.cnf").write_text(section.blocks["ini"])
        await self._add_tables(section)

    async def _remove_open_listeners(self, _: Section) -> None:
        self._with_open_listeners = {file: file.read_text() for file in map(self._file, INSTANCES)}
        self._edit_all(r'^\[\[listeners\]\]\nname = "mqtt"\n(?:.+\n)+', "")

    async def _restore_open_listeners_and_add_tables(self, section: Section) -> None:
        for file, text in self._with_open_listeners.items():
            file.write_text(text)
        await self._shell.output_of("tidegate reload --all")
        await self._add_tables(section)

    async def _connect_stolen_device(self, _: Section) -> None:
        """mosquitto_sub reconnects by itself."""
        files = {"--cafile": "company-ca.crt", "--cert": "meter.crt", "--key": "meter.key"}
        options = [word for option, name in files.items() for word in (option, str(self._folder / name))]
        options += ["-h", INSTANCES["lb-2"], "-p", "8884", "-A", "10.0.1.99", "-i", "meter-99", "-t", "commands"]
        self._stolen = Process(self._folder / "stolen.log", "mosquitto_sub", *options)

    async def _stop_stolen_device(self, _: Section) -> None:
        if self._stolen:
            self._stolen.kill()

    def _file(self, instance: str) -> Path:
        return self._folder / "tier" / f"{instance}.toml"

    def _edit_all(self, pattern: str, replacement: str) -> None:
        for file in map(self._file, INSTANCES):
            text, count = re.subn(pattern, replacement, file.read_text(), flags=re.MULTILINE)
            if count != 1:
                raise SetupError(f"{file.name} has {pattern} {count} times")
            file.write_text(text)

    async def _add_broker(self, _: Section) -> None:
        self._edit_all('"10.0.0.13:1883"', '"10.0.0.13:1883", "10.0.0.14:1883"')

    async def _remove_broker(self, _: Section) -> None:
        self._edit_all('"10.0.0.13:1883", ', "")

    async def _set_pool(self, section: Section) -> None:
        """The section's example replaces the head of the pool and its brokers."""
        self._edit_all(r"^\[pools\.brokers\].*\nendpoints = .*\n", section.blocks["toml"])

    async def _list_brokers_again(self, _: Section) -> None:
        """The later pages show a pool with `endpoints`. The next reload applies it."""
        addresses = ", ".join(f'"{host}:1883"' for host in BROKERS[:3])
        self._edit_all(r"^discover = .*", f"endpoints = [{addresses}]")

    async def _stop_instance(self, _: Section) -> None:
        await self._shell.run("kill %?lb-3; wait %?lb-3")

    async def _add_instance(self, _: Section) -> None:
        text = self._file("lb-3").read_text().replace("10.0.0.7", "10.0.0.8")
        text = re.sub(r'(?m)^(name|handover) = "lb-3', r'\1 = "lb-4', text)
        self._file("lb-4").write_text(text.replace("seeds = [", 'seeds = ["10.0.0.7:7946", '))
        self._edit_all(r"^seeds = \[", f"seeds = [{ADDED_SEED}")

    async def _remove_seed(self, _: Section) -> None:
        self._edit_all(ADDED_SEED, "")

    async def _stop_added_instance(self, _: Section) -> None:
        await self._shell.run("kill %?lb-4; wait %?lb-4")

    async def _write_typo(self, _: Section) -> None:
        self._file("typo").write_text(self._file("lb-1").read_text().replace("\nendpoints", "\nendpionts"))

    async def _write_shared_file(self, section: Section) -> None:
        (self._folder / "tidegate.toml").write_text(section.blocks["toml"])

    async def _crash_broker(self, _: Section) -> None:
        # The second job is the old process of the upgrade. A reader comes here after it has ended.
        await self._shell.run("kill %2; wait %2")
        for overrides in ("drains", "bans"):
            if left := json.loads(await self._shell.output_of(f"tidegate {overrides} --json"))[overrides]:
                raise PageError(f"the everyday tasks have left {overrides}: {left}")
        self._brokers["10.0.0.12"].kill()

    async def _fail_devices(self, _: Section) -> None:
        """One has a wrong password, and one sends plain MQTT to the port for TLS."""
        await self._brokers["10.0.0.12"].start()
        for number, port in ((31, 1883), (32, 8883)):
            target = Target(INSTANCES["lb-2"], port, source=f"10.0.1.{number}")
            with contextlib.suppress(OSError):
                await Connection.open(await target.open(), Connect(f"meter-{number}", password="wrong"))
                raise SetupError(f"meter-{number} was accepted")

    async def _log_as_json_and_kick(self, section: Section) -> None:
        self._edit_all(r"^\[log\]\n.*\n", section.blocks["toml"])
        await self._shell.output_of("tidegate reload --all")
        await self._shell.output_of("tidegate kick meter-9")

    async def _crash_instance(self, _: Section) -> None:
        await self._shell.run("{ kill -KILL %?lb-3; wait %?lb-3; } 2> /dev/null")
