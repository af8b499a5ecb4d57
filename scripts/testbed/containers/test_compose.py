"""compose.yaml, scripts/compose.sh and deploy/compose.yaml, unchanged, with clients on the host. `testbed.sh compose` builds the images."""

import contextlib
import json
import shutil
import socket
import urllib.error
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from .cluster import docker, networks_of, wait
from .host import (
    PATIENCE_S,
    Checkout,
    assert_all_reach_all,
    clients_per_broker,
    command_in,
    connected,
    http,
    official_images,
    remains_of,
    some_reconnect,
    token_by,
    use_plain_compose,
)

pytestmark = pytest.mark.timed

SCRIPT = "./scripts/compose.sh"
UP = f'{SCRIPT} up --binary "$TIDEGATE"'
PORTS = [11881, 11882, 11883]
TLS_PORTS = [18881, 18882, 18883]
PROJECT = "tidegate-test-deploy"
DEPLOY = f"COMPOSE_COMPATIBILITY=true COMPOSE_PROJECT_NAME={PROJECT} $COMPOSE -f deploy/compose.yaml"


@pytest.fixture(scope="class", autouse=True)
def images() -> Iterator[None]:
    with official_images("eclipse-mosquitto:2"):
        yield


@pytest.fixture
def checkout(tmp_path, monkeypatch):
    # A real EMQX would send telemetry from these networks. `testbed.sh emqx` runs the files with one.
    for name in ("emqx", "prometheus", "grafana", "tidegate"):
        monkeypatch.setenv(f"{name.upper()}_IMAGE", f"tidegate-test-{name}")
    return Checkout(tmp_path)


@contextlib.contextmanager
def shared_broker(project):
    """Runs the mosquitto to which the stand-ins for EMQX relay."""
    options = (f"--network={project}_default", "--network-alias=shared-broker")
    container = docker("run", "--detach", *options, "tidegate-test-broker").strip()
    try:
        yield
    finally:
        docker("rm", "--force", container)


def assert_brokers_up(count, token, ports=(19091, 19092, 19093)):
    wait(f"{count} brokers are up", PATIENCE_S, lambda: all(len(clients_per_broker(port, token)) == count for port in ports))


def assert_reload_sees_an_edit(checkout, file, reload, port, token):
    assert '"47s"' not in http(port, "/api/v1/config", token)
    checkout.run(f"sed -i s/50s/47s/ {file} && {reload}")
    assert '"47s"' in http(port, "/api/v1/config", token)


def test_docker_compose_runs_the_cluster_from_a_checkout_of_windows(checkout: Checkout) -> None:
    # test_dockerfile.py lets Compose build the image.
    checkout.run('./scripts/build-image.sh --binary "$TIDEGATE" --tag tidegate:cluster --no-sbom')
    use_plain_compose(checkout)


class TestCluster:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def cluster(cls, tmp_path_factory, images):
        cls.checkout = Checkout(tmp_path_factory.mktemp("cluster"))
        with cls.checkout.removing_the_cluster():
            cls.printed = cls.checkout.run(f"umask 077 && {UP}")
            cls.token = cls.checkout.read("target/compose/secrets/admin.token")
            yield

    @pytest.fixture
    def devices(self):
        assert_brokers_up(3, self.token)
        with connected(PORTS) as plain, connected(TLS_PORTS, self.checkout.path / "target/compose/secrets/ca.crt") as tls:
            wait("each broker has clients", PATIENCE_S, lambda: all(clients_per_broker(19092, self.token)))
            yield plain + tls

    def run_printed(self, words):
        self.checkout.run(command_in(self.printed, words))

    def test_the_printed_message_reaches_the_clients_of_all_brokers_once(self, devices):
        self.run_printed("-t demo/b")
        wait("the message arrives", PATIENCE_S, lambda: all("hello" in device.received for device in devices))
        assert_all_reach_all(devices)
        assert [device.received.count("hello") for device in devices] == [1] * 6

    def test_the_page_is_served_and_a_reload_sees_an_edit(self):
        assert "<title>" in http(19091, "/")
        reload = f"{command_in(self.printed, '--rm config')} && {command_in(self.printed, 'reload --all')}"
        assert_reload_sees_an_edit(self.checkout, "deploy/test-cluster/tidegate.toml", reload, 19093, self.token)

    def test_a_second_up_keeps_the_secrets(self, devices):
        assert token_by(self.checkout.run(UP), self.checkout) == self.token
        assert_all_reach_all(devices)

    def test_clients_return_after_a_death_and_a_restart_of_their_instance(self, devices):
        with some_reconnect(devices):
            self.run_printed("kill lb-1")
            assert_all_reach_all(devices[1:3])
            self.run_printed("start lb-1")
        with some_reconnect(devices):
            self.checkout.run(f"{SCRIPT} restart lb-1")

    def test_messages_pass_after_the_death_of_a_broker(self, devices):
        with some_reconnect(devices):
            self.run_printed("kill broker-1")
        self.run_printed("start broker-1")
        assert_brokers_up(3, self.token)

    def test_new_clients_get_in_while_a_broker_hangs(self, devices):
        self.run_printed(" pause broker-2")
        with connected(PORTS):
            self.run_printed("unpause broker-2")
        assert_all_reach_all(devices)

    @pytest.mark.parametrize("command", [f"{SCRIPT} restart", f"{SCRIPT} down && {UP}"], ids=["restart", "down_and_up"])
    def test_clients_return_after_a_restart_of_the_whole_cluster(self, devices, command):
        with some_reconnect(devices):
            self.checkout.run(command)

    def test_a_fourth_broker_gets_clients(self, devices):
        self.checkout.run(f"{SCRIPT} brokers 4")
        assert_brokers_up(4, self.token)
        with connected(PORTS) as more:
            wait("four brokers have clients", PATIENCE_S, lambda: sum(map(bool, clients_per_broker(19092, self.token))) == 4)
            assert_all_reach_all(devices + more)
        for count in (2, 3):
            self.checkout.run(f"{SCRIPT} brokers {count}")
            assert_brokers_up(count, self.token)


def test_errors_name_their_cause_and_start_nothing(checkout):
    assert "no Docker engine" in checkout.run(f"DOCKER_HOST=unix://$PWD/none {UP}", status=1)
    assert "not an executable file" in checkout.run(f"{SCRIPT} up --binary none", status=1)
    assert "--binary FILE" in checkout.run(f"{SCRIPT} up --binary", status=64)
    assert "no test cluster" in checkout.run(f"{SCRIPT} ps", status=1)
    with socket.create_server(("127.0.0.1", 18882)):
        assert "port 18882 is in use" in checkout.run(UP, status=1)
    assert not remains_of("tidegate-cluster")


def test_a_stopped_instance_ends_the_wait(checkout: Checkout) -> None:
    with checkout.removing_the_cluster():
        assert "lb-1 has stopped" in checkout.run(f"echo wrong >>deploy/test-cluster/tidegate.toml && {UP}", status=1)


def test_the_script_needs_no_registry(checkout: Checkout, tmp_path_factory: pytest.TempPathFactory) -> None:
    """The script gets an engine that neither has the official images nor can pull them, and a Cargo that builds at once."""
    programs = tmp_path_factory.mktemp("programs")
    for name, text in {
        "docker": f'case "$*" in *eclipse-mosquitto:2 | *rust:1-bookworm) exit 1 ;; esac; exec {shutil.which("docker")} "$@"',
        "cargo": 'install -D "$TIDEGATE" "${CARGO_TARGET_DIR:?}/debug/tidegate"',
    }.items():
        (programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (programs / name).chmod(0o755)
    with checkout.removing_the_cluster():
        checkout.run(f'umask 077 && PATH="{programs}:$PATH" CARGO_TARGET_DIR=target {SCRIPT} up')
        assert docker("inspect", "--format={{.Config.Image}}", "tidegate-cluster_broker-1_1") == "tidegate-test-mosquitto\n"
        with connected(PORTS):
            pass


def assert_nodes_have_one_database(checkout: Checkout, compose: str, services: list[str]) -> None:
    """Also asserts that the names are the seeds, and that the nodes can resolve them."""

    def run(service: str, script: str) -> list[str]:
        return checkout.run(f"{compose} exec -T {service} sh -c '{script}'").split()

    names = [wait("it has a database", PATIENCE_S, lambda each=each: run(each, "ls data/mnesia || true")) for each in services]
    seeds = run(services[0], "echo $EMQX_CLUSTER__STATIC__SEEDS")[0].strip("[]").split(",")
    assert names == [[seed] for seed in seeds]
    for service, seed in zip(services, seeds, strict=True):
        (network,) = networks_of(checkout.run(f"{compose} ps -q {service}").strip()).values()
        assert {"emqx", seed.partition("@")[2]} <= set(network["Aliases"])


def test_the_cluster_takes_the_image_of_emqx(checkout):
    # A broker on the host has the default port of the dashboard.
    with checkout.removing_the_cluster(), ThreadPoolExecutor() as background, socket.create_server(("127.0.0.1", 18083)):
        up = background.submit(checkout.run, f"{UP} --emqx")
        wait("the network exists", PATIENCE_S, lambda: docker("network", "ls", "--quiet", "--filter=name=tidegate-cluster_default"))
        with shared_broker("tidegate-cluster"):
            token = token_by(up.result(), checkout)
            with connected(PORTS) as devices:
                assert checkout.run(f"{SCRIPT} exec -T lb-1 /tidegate pools").startswith("pool emqx")
                with some_reconnect(devices):
                    checkout.run(f"{SCRIPT} stop broker-1 broker-2 && {SCRIPT} start broker-2 && {SCRIPT} start broker-1")
            assert_brokers_up(3, token)
            assert_nodes_have_one_database(checkout, SCRIPT, ["broker-1", "broker-2", "broker-3"])
            secrets = checkout.run(f"{SCRIPT} exec -T broker-1 cat /run/emqx-secrets/cookie /run/emqx-secrets/password").split()
            assert [len(secret) for secret in set(secrets)] == [32, 32]
            assert "fixed name" in checkout.run(f"{SCRIPT} brokers 4", status=1)


@pytest.fixture
def deployment(checkout):
    checkout.run('./scripts/build-image.sh --binary "$TIDEGATE" --tag $TIDEGATE_IMAGE --no-sbom && ./scripts/gen-certs.sh --containers')
    yield checkout
    checkout.run(f"{DEPLOY} --profile observe down --volumes --timeout 1")


def scraped_instances():
    try:
        return len(json.loads(http(9100, "/api/v1/query?query=up==1"))["data"]["result"])
    except OSError:
        return 0


def token_of_prometheus(checkout):
    mounts = json.loads(docker("inspect", f"{PROJECT}_prometheus_1"))[0]["Mounts"]
    (secret,) = (mount["Source"] for mount in mounts if mount["Destination"].startswith("/run/secrets"))
    return checkout.read(secret)


def test_the_deployment_serves_through_a_stop_a_death_and_scaling(deployment):
    deployment.run(f"{DEPLOY} up -d && {DEPLOY} --profile observe up -d")
    ca = deployment.path / "deploy/secrets/ca.crt"
    with shared_broker(PROJECT), connected([11880] * 6) as plain, connected([18880] * 3, ca) as tls:
        devices = plain + tls
        wait("Prometheus scrapes all instances", PATIENCE_S, lambda: scraped_instances() == 3)
        token = token_of_prometheus(deployment)
        with pytest.raises(urllib.error.HTTPError, match="403"):
            http(19090, "/api/v1/bans?cidr=203.0.113.0/24&for=1m", token, "POST")
        assert_reload_sees_an_edit(
            deployment, "deploy/compose/tidegate.toml", f"{DEPLOY} exec -T tidegate /tidegate reload --all", 19090, token
        )

        with some_reconnect(devices):
            docker("stop", f"{PROJECT}_tidegate_1")
        stayed = [device for device in devices if device.connects == 1]
        assert {device.received.count("will") for device in stayed} == {sum(device.connects - 1 for device in devices)}
        with some_reconnect(devices):
            docker("kill", f"{PROJECT}_tidegate_2")
        with some_reconnect(devices):
            deployment.run(f"{DEPLOY} restart tidegate entry")

        deployment.run(f"{DEPLOY} up -d --scale tidegate=2")
        assert_brokers_up(3, token, [19090])
        port = deployment.run(f"{DEPLOY} port --index 1 tidegate 1883").split()[0].rpartition(":")[2]
        with connected([int(port)]) as direct:
            assert_all_reach_all(devices + direct)


def test_the_nodes_of_the_deployment_keep_their_names(deployment: Checkout) -> None:
    deployment.run(f"{DEPLOY} up -d emqx emqx-2 emqx-3")
    # In another order, the nodes get other addresses.
    deployment.run(f"{DEPLOY} down --timeout 1 && {DEPLOY} up -d emqx-3 && {DEPLOY} up -d emqx-2 && {DEPLOY} up -d emqx")
    assert_nodes_have_one_database(deployment, DEPLOY, ["emqx", "emqx-2", "emqx-3"])
    assert "container name" in deployment.run(f"{DEPLOY} up -d --scale emqx=5 emqx", status=1)


def test_the_deployment_does_not_start_without_passwords_of_its_own(deployment: Checkout) -> None:
    first = deployment.read("deploy/.env")
    assert "gen-certs.sh" in deployment.run(f"rm deploy/.env && {DEPLOY} config", status=1)
    deployment.run(f"./scripts/gen-certs.sh --containers && {DEPLOY} config")
    assert set(deployment.read("deploy/.env").split()).isdisjoint(first.split())
