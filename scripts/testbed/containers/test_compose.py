"""scripts/compose.sh and deploy/compose.yaml, unchanged, with clients on the host. `testbed.sh compose` builds the images."""

import contextlib
import json
import socket
import urllib.error
from concurrent.futures import ThreadPoolExecutor

import pytest

from .cluster import docker, wait
from .host import PATIENCE_S, Checkout, assert_all_reach_all, clients_per_broker, connected, http, remains_of, some_reconnect

pytestmark = pytest.mark.timed

SCRIPT = "./scripts/compose.sh"
UP = f'{SCRIPT} up --binary "$TIDEGATE"'
PORTS = [11881, 11882, 11883]
TLS_PORTS = [18881, 18882, 18883]
PROJECT = "tidegate-test-deploy"
DEPLOY = f"COMPOSE_COMPATIBILITY=true $COMPOSE -p {PROJECT} -f deploy/compose.yaml"


@pytest.fixture
def checkout(tmp_path, monkeypatch):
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


def assert_reload_sees_an_edit(checkout, file, container, port, token):
    assert '"47s"' not in http(port, "/api/v1/config", token)
    checkout.run(f"sed -i s/50s/47s/ {file} && {container} /tidegate reload --all")
    assert '"47s"' in http(port, "/api/v1/config", token)


class TestCluster:
    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def cluster(cls, tmp_path_factory):
        cls.checkout = Checkout(tmp_path_factory.mktemp("cluster"))
        with cls.checkout.removing_the_cluster():
            cls.printed = cls.checkout.run(f"umask 077 && {UP}").splitlines()
            cls.token = cls.checkout.read("target/compose/secrets/admin.token")
            yield

    @pytest.fixture
    def devices(self):
        assert_brokers_up(3, self.token)
        with connected(PORTS) as plain, connected(TLS_PORTS, self.checkout.path / "target/compose/secrets/ca.crt") as tls:
            wait("each broker has clients", PATIENCE_S, lambda: all(clients_per_broker(19092, self.token)))
            yield plain + tls

    def run_printed(self, words):
        (command,) = (line for line in self.printed if words in line)
        self.checkout.run(command)

    def test_the_printed_message_reaches_the_clients_of_all_brokers_once(self, devices):
        self.run_printed("mosquitto_pub")
        wait("the message arrives", PATIENCE_S, lambda: all("hello" in device.received for device in devices))
        assert_all_reach_all(devices)
        assert [device.received.count("hello") for device in devices] == [1] * 6

    def test_the_page_is_served_and_a_reload_sees_an_edit(self):
        assert "<title>" in http(19091, "/")
        assert_reload_sees_an_edit(self.checkout, "target/compose/config/tidegate.toml", f"{SCRIPT} exec lb-2", 19093, self.token)

    def test_a_second_up_is_refused(self):
        assert "exists already" in self.checkout.run(UP, status=1)

    def test_clients_return_after_a_death_and_a_restart_of_their_instance(self, devices):
        with some_reconnect(devices):
            self.run_printed("kill lb-1")
            assert_all_reach_all(devices[1:3])
            self.run_printed("start lb-1")
        with some_reconnect(devices):
            self.checkout.run(f"{SCRIPT} restart lb-1")

    def test_messages_pass_after_the_death_of_a_broker(self, devices):
        with some_reconnect(devices):
            self.run_printed("docker kill")
        self.run_printed("docker start")
        assert_brokers_up(3, self.token)

    def test_a_broker_that_hangs_gets_no_new_clients(self, devices):
        self.run_printed("docker pause")
        assert_brokers_up(2, self.token)
        with connected(PORTS):
            self.run_printed("docker unpause")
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
        self.checkout.run(f"{SCRIPT} brokers 3")


def test_errors_name_their_cause_and_start_nothing(checkout):
    assert "no Docker engine" in checkout.run(f"DOCKER_HOST=unix://$PWD/none {UP}", status=1)
    assert "not an executable file" in checkout.run(f"{SCRIPT} up --binary none", status=1)
    assert "--binary FILE" in checkout.run(f"{SCRIPT} up --binary", status=64)
    assert "no test cluster" in checkout.run(f"{SCRIPT} ps", status=1)
    with socket.create_server(("127.0.0.1", 18882)):
        assert "port 18882 is in use" in checkout.run(UP, status=1)
    assert not remains_of("tidegate-cluster")


def test_the_cluster_takes_the_image_of_emqx(checkout):
    with checkout.removing_the_cluster(), ThreadPoolExecutor() as background:
        up = background.submit(checkout.run, f"{UP} --emqx")
        wait("the network exists", PATIENCE_S, lambda: remains_of("tidegate-cluster"))
        with shared_broker("tidegate-cluster"):
            up.result()
            with connected(PORTS):
                assert checkout.run(f"{SCRIPT} exec -T lb-1 /tidegate pools").startswith("pool emqx")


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
        assert_reload_sees_an_edit(deployment, "deploy/compose/tidegate.toml", f"{DEPLOY} exec -T tidegate", 19090, token)

        with some_reconnect(devices):
            docker("stop", f"{PROJECT}_tidegate_1")
        assert not any("will" in device.received for device in devices)
        with some_reconnect(devices):
            docker("kill", f"{PROJECT}_tidegate_2")
        with some_reconnect(devices):
            deployment.run(f"{DEPLOY} restart tidegate entry")

        deployment.run(f"{DEPLOY} up -d --scale emqx=5 --scale tidegate=2")
        assert_brokers_up(5, token, [19090])
        port = deployment.run(f"{DEPLOY} port --index 1 tidegate 1883").split()[0].rpartition(":")[2]
        with connected([int(port)]) as direct:
            assert_all_reach_all(devices + direct)


def test_the_deployment_takes_secrets_without_a_read_token_and_can_gain_one(deployment):
    deployment.run(f"rm deploy/secrets/read.token deploy/.env && {DEPLOY} --profile observe up -d")
    admin = deployment.read("deploy/secrets/admin.token")
    wait("Prometheus scrapes all instances", PATIENCE_S, lambda: scraped_instances() == 3)
    http(19090, "/api/v1/bans?cidr=203.0.113.0/24&for=1m", admin, "POST")

    deployment.run(f"./scripts/gen-certs.sh --containers && {DEPLOY} --profile observe up -d --force-recreate tidegate prometheus")
    assert token_of_prometheus(deployment) != admin == deployment.read("deploy/secrets/admin.token")
    bans = f"{DEPLOY} exec -T tidegate /tidegate bans --token-file /run/secrets/read.token || true"
    wait("the new token reads the stored ban", PATIENCE_S, lambda: "203.0.113.0/24" in deployment.run(bans))
