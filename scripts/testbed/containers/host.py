"""What a user of the Compose files has on the host: a checkout, a shell and MQTT clients."""

import contextlib
import json
import shutil
import subprocess
import urllib.request
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path

import paho.mqtt.client as paho

from .cluster import docker, wait

ROOT = Path(__file__).parents[3]
PATIENCE_S = 90


class Checkout:
    """A copy of the files that Git tracks, so that the tests neither use nor change the developer's secrets."""

    def __init__(self, path: Path) -> None:
        self.path = path
        for name in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, path / name, follow_symlinks=False)

    def run(self, command: str, status: int = 0) -> str:
        done = subprocess.run(["bash", "-c", command], cwd=self.path, input="", capture_output=True, text=True, check=False)
        assert done.returncode == status, f"{command}\n{done.stdout}{done.stderr}"
        return done.stderr if status else done.stdout

    def read(self, name: str) -> str:
        return (self.path / name).read_text().strip()

    @contextlib.contextmanager
    def removing_the_cluster(self) -> Iterator[None]:
        assert not remains_of("tidegate-cluster"), "a test cluster exists already; ./scripts/compose.sh down removes it"
        try:
            yield
        finally:
            self.run("./scripts/compose.sh down")
        assert not remains_of("tidegate-cluster")


def remains_of(project: str) -> list[str]:
    """Returns the containers, networks and volumes of a Compose project."""
    label = f"label=com.docker.compose.project={project}"
    lists = (("ps", "--all"), ("network", "ls"), ("volume", "ls"))
    return [name for words in lists for name in docker(*words, "--quiet", "--filter", label).split()]


def http(port: int, path: str, token: str = "", method: str = "GET") -> str:
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers={"Authorization": f"Bearer {token}"}, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=10) as response:
        return response.read().decode()


def clients_per_broker(port: int, token: str) -> list[int]:
    """Counts only brokers that are up. The list is empty while the instance does not answer."""
    try:
        (pool,) = json.loads(http(port, "/api/v1/pools", token))["pools"]
    except OSError:
        return []
    return [broker["cluster_connections"] for broker in pool["endpoints"] if broker["state"] == "up"]


class Device:
    """A Paho client with a will, which reconnects to its one port."""

    def __init__(self, port: int, ca: Path | None) -> None:
        self.name = uuid.uuid4().hex[:16]
        self.connects = 0
        self.received: list[str] = []
        self.client = paho.Client(paho.CallbackAPIVersion.VERSION2, self.name)
        self.client.on_connect = self._subscribe
        self.client.on_message = lambda _client, _data, message: self.received.append(message.payload.decode())
        self.client.will_set("demo/wills", "will")
        self.client.reconnect_delay_set(1, 1)
        if ca:
            self.client.tls_set(str(ca))
        self.client.connect_async("127.0.0.1", port, keepalive=20)
        self.client.loop_start()

    def _subscribe(self, *_: object) -> None:
        self.connects += 1
        self.client.subscribe("demo/#")


@contextlib.contextmanager
def connected(ports: Iterable[int], ca: Path | None = None) -> Iterator[list[Device]]:
    devices = [Device(port, ca) for port in ports]
    try:
        assert_all_reach_all(devices)
        yield devices
    finally:
        for device in devices:
            device.client.disconnect()
            device.client.loop_stop()


def assert_all_reach_all(devices: list[Device]) -> None:
    """Publishes until each device has received a new message from each device."""
    messages = {uuid.uuid4().hex: device for device in devices}

    def have_arrived() -> bool:
        for message, device in messages.items():
            device.client.publish("demo/all", message)
        return all(set(messages) <= set(device.received) for device in devices)

    wait("each client has a message from each client", PATIENCE_S, have_arrived)


@contextlib.contextmanager
def some_reconnect(devices: list[Device]) -> Iterator[None]:
    """Asserts that the block cuts a device off, and that all devices exchange messages afterwards."""
    before = sum(device.connects for device in devices)
    yield
    assert_all_reach_all(devices)
    assert sum(device.connects for device in devices) > before
