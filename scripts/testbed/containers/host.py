"""What a user of the Compose files has on the host: a checkout, a shell and MQTT clients."""

import contextlib
import json
import os
import shutil
import subprocess
import urllib.request
import uuid
from collections.abc import Iterable, Iterator
from pathlib import Path

import paho.mqtt.client as paho
import pytest

from .cluster import docker, wait

ROOT = Path(__file__).parents[3]
PATIENCE_S = 90
# The official images, and the stand-ins that images.sh builds for them.
STAND_INS = {
    "eclipse-mosquitto:2": "tidegate-test-mosquitto",
    "rust:1-bookworm": "tidegate-test-rust",
}


class Checkout:
    """A copy of the files that Git tracks, so that the tests neither use nor change the developer's secrets."""

    def __init__(self, path: Path) -> None:
        self.path = path
        for name in subprocess.check_output(["git", "ls-files"], cwd=ROOT, text=True).splitlines():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, path / name, follow_symlinks=False)

    def check_out_as_on_windows(self) -> None:
        """Moves to a checkout with the settings of Git for Windows. Its modes also lock out the users of containers."""
        self.run("git init && git add --all --force")
        self.run("umask 077 && git -c core.autocrlf=true -c core.symlinks=false checkout-index --all --prefix='My Files/tidegate-plain/'")
        self.path /= "My Files/tidegate-plain"

    def run(self, command: str, status: int = 0) -> str:
        """Runs a line as a user types it. This machine's Compose 2 may be a program instead of a plugin."""
        command = command.replace("docker compose ", "$COMPOSE_2 ")
        done = subprocess.run(["bash", "-c", command], cwd=self.path, input="", capture_output=True, text=True, check=False)
        assert done.returncode == status, f"{command}\n{done.stdout}{done.stderr}"
        return done.stderr if status else done.stdout

    def read(self, name: str) -> str:
        return (self.path / name).read_text().strip()

    @contextlib.contextmanager
    def removing_the_cluster(self) -> Iterator[None]:
        assert not remains_of("tidegate-cluster"), "a test cluster exists already; ./scripts/compose.sh down --volumes removes it"
        try:
            yield
        finally:
            self.run("./scripts/compose.sh down --volumes")
        assert not remains_of("tidegate-cluster")


def has_image(name: str) -> bool:
    return bool(docker("images", "--quiet", name))


@contextlib.contextmanager
def official_images(*names: str) -> Iterator[None]:
    """Gives the stand-ins these names for a while. An official image that the engine has is used instead, and never replaced."""
    with contextlib.ExitStack() as cleanup:
        for name in names:
            if not has_image(name):
                docker("tag", STAND_INS[name], name)
                cleanup.callback(docker, "rmi", name)
        # Otherwise a later `docker compose up` would run the binary of the tests.
        cleanup.callback(docker, "rmi", "tidegate:cluster", check=False)
        yield


def token_by(guide: str, checkout: Checkout) -> str:
    """Runs the guide's command for the token, which must not be in the guide itself."""
    token = checkout.run(command_in(guide, "admin.token")).split()[-1]
    assert token not in guide
    return token


def command_in(guide: str, words: str) -> str:
    (command,) = {line.strip() for line in guide.splitlines() if words in line}
    return command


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


def instances_of_devices(token: str) -> dict[str, str]:
    """Returns the instance of each device of the test cluster that is connected."""
    try:
        clients = json.loads(http(19092, "/api/v1/clients?tier", token))["clients"]
    except OSError:
        return {}
    return {client["client_id"]: client["instance"] for client in clients if client["client_id"].startswith("device-")}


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
        self.client.subscribe([("demo/#", 0), ("wills/#", 0)])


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


def use_plain_compose(checkout: Checkout) -> None:
    """Follows the README and then the printed commands: up, a message with TLS, a failover, stop, up and down."""
    if "COMPOSE_2" not in os.environ:
        pytest.skip("this machine has no Compose 2")
    checkout.check_out_as_on_windows()
    project = checkout.path.name
    try:
        guide = _up(checkout)
        token = token_by(guide, checkout)
        assert "<title>" in http(19091, "/")
        before = _wait_for_devices(token, "lb-1", "lb-2", "lb-3")
        checkout.run(command_in(guide, "compose cp"))
        with connected([18882, 18883], checkout.path / "ca.crt") as clients:
            received = clients[0].received
            checkout.run(command_in(guide, "-t demo/a"))
            checkout.run(command_in(guide, "-t demo/b"))
            wait("both messages arrive", PATIENCE_S, lambda: received.count("hello") == 2)

            checkout.run(command_in(guide, "kill lb-1"))
            _wait_for_devices(token, "lb-2", "lb-3")
            lost = list(before.values()).count("lb-1")
            wait("the wills of its devices arrive", PATIENCE_S, lambda: received.count("offline") == lost)

            checkout.run("docker compose stop")
            assert token_by(_up(checkout), checkout) == token
            _wait_for_devices(token, "lb-1", "lb-2", "lb-3")
            assert_all_reach_all(clients)
        checkout.run(command_in(guide, "compose down"))
        assert not remains_of(project)
    finally:
        checkout.run("docker compose down --volumes --timeout 1")


def _up(checkout: Checkout) -> str:
    checkout.run("docker compose up --detach")
    return checkout.run("docker compose logs --no-log-prefix guide")


def _wait_for_devices(token: str, *instances: str) -> dict[str, str]:
    def all_devices() -> dict[str, str] | None:
        devices = instances_of_devices(token)
        return devices if len(devices) == 6 and set(devices.values()) == set(instances) else None

    return wait(f"six devices are connected to {instances}", PATIENCE_S, all_devices)
