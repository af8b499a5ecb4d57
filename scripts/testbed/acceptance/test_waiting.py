"""Clients wait while no broker serves. That may cost them no message, and the instance neither its limits nor CPU time."""

import asyncio
import bisect
import collections
import contextlib
import signal
import socket
import sys
import time
from pathlib import Path

import paho.mqtt.client as paho
import pytest

from .. import mqtt, resources
from ..connection import Connection
from ..crowd import Crowd
from ..emqx_node import API_PORT, EmqxNode
from ..loadgen import Loadgen
from ..mqtt import Connect, Message
from ..process import run, until
from ..stream import Target
from .bed import HAPROXY_DEFAULTS, LB, PROXY, A, B, C, configure, eventually, start, until_endpoint, until_up

pytestmark = [pytest.mark.timed, pytest.mark.alone]

# After the last broker has gone down, and after the CONNECT of a client that has closed.
WAIT_S, SENSOR_WAIT_S = 12, 8
SENSORS_PER_S = 1000
WAITING = 9000
# Health checks, requests to the API, and clients that are just being accepted or closed.
SPARE_DESCRIPTORS = 50
# The memory that one waiting client may take.
WAITING_KIB = 16
RESTART_S = 2.5


def config(*hosts, settings="", pool=""):
    endpoints = ", ".join(f'"{host}:1883"' for host in hosts)
    return f'{settings}\n[[listeners]]\nbind = "$host:1883"\n[pools.brokers]\nendpoints = [{endpoints}]\n{pool}\n'


async def until_down(lb):
    await eventually(lb.endpoints, lambda endpoints: {each["state"] for each in endpoints} == {"down"})


class CountingBrokers:
    """Brokers that are quick enough for thousands of logins at once, and note when each one comes."""

    def __init__(self, bed, *hosts):
        self.hosts = hosts
        self._loadgen = Loadgen("broker", *(f"{host}:1883" for host in hosts))
        bed.cleanup.callback(self._loadgen.end)

    def close(self):
        for host in self.hosts:
            self._loadgen.request(f"close {host}:1883")

    def open(self):
        for host in self.hosts:
            self._loadgen.request(f"open {host}:1883")

    def counts(self):
        return [int(each.partition("=")[2]) for each in self._loadgen.request("counts").split()]

    def take_logins(self):
        """Returns the time in seconds of each login with a will, in their order."""
        events = [each.split(",") for each in self._loadgen.request("wills").split()[1:]]
        return sorted(int(at_us) / 1e6 for _, _, at_us, kind in events if kind == "connect")


def most_in_a_second(times):
    return max(bisect.bisect_left(times, begin + 1) - index for index, begin in enumerate(times))


@contextlib.asynccontextmanager
async def dead(brokers, drops_packets):
    brokers.close()
    if drops_packets:
        chain = "add table ip dead; add chain ip dead in { type filter hook input priority 0; }"
        await run("nft", f"{chain}; add rule ip dead in ip daddr {{ {', '.join(brokers.hosts)} }} drop")
    yield
    if drops_packets:
        await run("nft", "delete table ip dead")
    brokers.open()


Sample = collections.namedtuple("Sample", "at_s descriptors rss_kib checks")


@pytest.mark.parametrize(
    ("drops_packets", "limit"), [(False, None), (False, "descriptors"), (False, "connections"), (True, None), (True, "descriptors")]
)
async def test_sensors_at_dead_brokers_take_bounded_resources_and_stop_no_health_check(bed, has_namespace, quick, drops_packets, limit):
    if drops_packets and not has_namespace:
        pytest.skip("the firewall rule needs a network namespace")
    seconds = 35 if quick else 60
    brokers = CountingBrokers(bed, A, B, C)
    lb = bed.instance()
    configure(lb, config(A, B, C, settings="limits.max_connections = 2000" if limit == "connections" else ""))
    await start(lb, wrapper=("prlimit", "--nofile=4096") if limit == "descriptors" else ())
    await until_up(lb, 3)
    before = await resources.read_at_rest(lb.process.pid)
    waiting_max = min(await lb.metric("connections_limit"), (SENSOR_WAIT_S + 1) * SENSORS_PER_S)

    samples = []
    async with dead(brokers, drops_packets):
        began = time.monotonic()
        scripts = Path(__file__).parents[2]
        sensors = bed.start(
            "sensors", "env", f"--chdir={scripts}", sys.executable, "-m", "testbed.acceptance.sensors", LB, str(SENSORS_PER_S)
        )
        while (at_s := time.monotonic() - began) < seconds:
            used = resources.read(lb.process.pid)
            checks = await lb.metric("probes_total", result="down")
            samples.append(Sample(at_s, used.descriptors - before.descriptors, used.rss_kib - before.rss_kib, checks))
            await asyncio.sleep(1)
        came, queued = map(int, sensors.output().splitlines()[-1].split())
    # The sensors go on.
    await until_up(lb, 3)
    sensors.kill()

    late = [sample for sample in samples if sample.at_s > seconds - 10]
    peak, late_peak = (max(sample.descriptors for sample in some) for some in (samples, late))
    peak_kib = max(sample.rss_kib for sample in samples)
    print(
        f"\n{came} sensors in {seconds} s, {queued} queued: up to {peak} descriptors and {peak_kib} KiB more, "
        f"in the last 10 s {late_peak} and {late[-1].rss_kib} KiB; {samples[-1].checks} health checks"
    )
    assert came >= 0.9 * seconds * SENSORS_PER_S, "this machine is too slow"
    # Before the brokers are down, a client also has a connect that nobody answers.
    assert SENSORS_PER_S < peak <= waiting_max * (1 + drops_packets) + SPARE_DESCRIPTORS
    assert late_peak <= 2 * SENSORS_PER_S, "late in an outage, a client waits for one second"
    assert peak_kib <= waiting_max * WAITING_KIB + resources.RSS_GROWTH_KIB
    assert max(sample.rss_kib for sample in late) <= max(sample.rss_kib for sample in samples[: -len(late)]) + 1024
    # A check takes 2 s at most, and the next one follows 2 s later.
    for first, later in zip(samples, samples[5:], strict=False):
        assert later.checks - first.checks >= len(brokers.hosts), (first, later)
    assert "Too many open files" not in lb.process.output()
    await eventually(lambda: resources.read(lb.process.pid).descriptors, lambda count: count <= before.descriptors)


async def let_clients_wait(bed, pool=""):
    """Returns the instance, its only broker, which is closed, and clients that have sent their CONNECT."""
    broker = CountingBrokers(bed, A)
    lb = await bed.tidegate(config(A, pool=pool))
    if await lb.metric("connections_limit") < WAITING:
        pytest.skip(f"raise the hard limit of open files to {2 * WAITING + 2000}")
    clients = [bed.cleanup.enter_context(socket.socket()) for _ in range(WAITING)]
    await until_up(lb, 1)
    broker.close()
    await until_down(lb)
    down_at = time.monotonic()
    for number, client in enumerate(clients):
        client.connect((LB, 1883))
        client.sendall(mqtt.connect(Connect(f"meter-{number}", keep_alive_s=60, will=Message("wills", b"gone"))))
    await eventually(lambda: lb.metric("connections_accepted_total"), lambda count: count == WAITING)
    # The broker needs up to 4 s to be up again.
    assert time.monotonic() - down_at < WAIT_S - 5, "this machine is too slow"
    return lb, broker, clients


def answers(clients):
    """Counts what the clients have received so far."""

    def answer(client):
        try:
            data = client.recv(4, socket.MSG_PEEK | socket.MSG_DONTWAIT)
        except BlockingIOError:
            return "waits"
        except ConnectionResetError:
            return "closed"
        return "closed" if not data else "accepted" if data[3] == 0 else "refused"

    return dict(collections.Counter(map(answer, clients)))


async def until_answered(clients):
    while "waits" in (found := answers(clients)):
        await asyncio.sleep(0.5)
    return found


async def test_waiting_clients_cost_no_cpu_time(bed):
    lb, _, clients = await let_clients_wait(bed)

    async def cpu_us_in_3_seconds():
        # The last clients are still being read or closed.
        await asyncio.sleep(2)
        before_us = lb.process.cpu_us()
        await asyncio.sleep(3)
        return lb.process.cpu_us() - before_us

    waiting_us = await cpu_us_in_3_seconds()
    assert answers(clients) == {"waits": WAITING}
    await until_answered(clients)
    idle_us = await cpu_us_in_3_seconds()
    print(f"\nCPU time in 3 s: {waiting_us / 1000:.1f} ms with {WAITING} waiting clients, and {idle_us / 1000:.1f} ms without")
    # A poll of each client once a second would take more than this.
    assert waiting_us - idle_us < 3 * WAITING


async def logins_after_return(bed, pool):
    """Returns their times at the broker. Each client has to get in, with one login."""
    _, broker, clients = await let_clients_wait(bed, pool)
    await asyncio.sleep(1)
    broker.open()
    found = await until_answered(clients)
    logins = broker.take_logins()
    assert logins, found
    print(f"\n{found} within {logins[-1] - logins[0]:.1f} s, {most_in_a_second(logins)} in the broker's worst second")
    assert found == {"accepted": WAITING} and len(logins) == WAITING
    return logins


@pytest.mark.parametrize("rate", [1000, 2000])
async def test_admission_holds_when_a_broker_returns_to_waiting_clients(bed, rate):
    logins = await logins_after_return(bed, f"admission.connects_per_second = {rate}")
    assert most_in_a_second(logins) <= 1.1 * rate


class Recorder:
    """An application whose session outlasts a restart of mosquitto, so it gets all that the broker has received."""

    def __init__(self, bed):
        self.values = collections.defaultdict(list)
        self.is_subscribed = False
        self._client = paho.Client(paho.CallbackAPIVersion.VERSION2, "application", clean_session=False)
        self._client.reconnect_delay_set(1, 1)
        self._client.on_connect = lambda *_: self._client.subscribe("values/#", 1)
        self._client.on_subscribe = lambda *_: setattr(self, "is_subscribed", True)
        self._client.on_message = lambda _client, _data, message: self.values[message.topic].append(int(message.payload))
        self._client.connect_async(A)
        self._client.loop_start()
        bed.cleanup.callback(self._client.disconnect)

    def of(self, host, sensors):
        return [self.values[f"values/{host}/{number}"] for number in range(sensors)]


@pytest.fixture
async def mosquitto(bed):
    return await bed.mosquitto(A, settings=("persistence true", "persistence_location $folder/"))


@pytest.fixture
async def recorder(bed, mosquitto):
    recorder = Recorder(bed)
    await eventually(lambda: recorder.is_subscribed)
    return recorder


async def beside_haproxy(bed, settings=""):
    lb = await bed.tidegate(config(A, settings=settings))
    await bed.haproxy(f"{HAPROXY_DEFAULTS}listen mqtt\nbind {PROXY}:1883\noption redispatch\nserver a {A}:1883 check\n", 1883)
    await until_up(lb, 1)
    return lb


def publish_with_paho(host, number, value, client_id=None):
    """Without its loop, Paho writes each packet at once, and reads nothing."""
    sensor = paho.Client(paho.CallbackAPIVersion.VERSION2, f"{host}-{number}" if client_id is None else client_id)
    sensor.connect(host)
    sensor.publish(f"values/{host}/{number}", value)
    sensor.disconnect()


async def test_the_values_of_sensors_arrive_complete_and_in_order_through_a_restart(bed, mosquitto, recorder):
    sensors, values = 10, range(20)
    await beside_haproxy(bed)

    async def publish():
        for value in values:
            for host in (LB, PROXY):
                for number in range(sensors):
                    publish_with_paho(host, number, value)
            await asyncio.sleep(0.5)

    await mosquitto.stop()
    await asyncio.gather(publish(), start_after(mosquitto, RESTART_S))
    await until(lambda: all(len(received) == len(values) for received in recorder.of(LB, sensors)), SENSOR_WAIT_S)
    for name, host in (("tidegate", LB), ("HAProxy", PROXY)):
        received = recorder.of(host, sensors)
        disordered = sum(each != sorted(each) for each in received)
        print(
            f"\n{name}: {sum(map(len, received))} of {sensors * len(values)} values, {disordered} of {sensors} sensors out of order", end=""
        )
    assert recorder.of(LB, sensors) == [list(values)] * sensors


async def start_after(broker, seconds):
    await asyncio.sleep(seconds)
    await broker.start()


@pytest.mark.parametrize("client_id", ["", "shared"])
async def test_sensors_with_the_same_client_id_or_none_lose_no_value_in_a_restart(bed, mosquitto, recorder, client_id):
    sensors = 500
    await beside_haproxy(bed)

    async def publish():
        for number in range(sensors):
            for host in (LB, PROXY):
                publish_with_paho(host, number, 21, client_id and f"{client_id}-{host}")
            await asyncio.sleep(0.01)

    await mosquitto.stop()
    await asyncio.gather(publish(), start_after(mosquitto, RESTART_S))
    await until(lambda: all(recorder.of(LB, sensors)), SENSOR_WAIT_S)
    ours, theirs = (sum(map(len, recorder.of(host, sensors))) for host in (LB, PROXY))
    print(f"\nof {sensors} values, {ours} arrive through tidegate, and {theirs} through HAProxy")
    assert recorder.of(LB, sensors) == [[21]] * sensors


async def distant(bed, host, broker_host, delay_s):
    """Serves a broker at another address, and delays each direction."""

    async def copy(reader, writer):
        loop = asyncio.get_running_loop()
        with contextlib.suppress(OSError):
            while data := await reader.read(4096):
                loop.call_later(delay_s, writer.write, data)
        loop.call_later(2 * delay_s, writer.close)

    async def relay(reader, writer):
        answers, requests = await asyncio.open_connection(broker_host, 1883)
        await asyncio.gather(copy(reader, requests), copy(answers, writer))

    bed.cleanup.callback((await asyncio.start_server(relay, host, 1883)).close)


async def test_sensors_that_share_an_id_and_come_more_often_than_a_login_takes_lose_no_value(bed, mosquitto, recorder):
    """They come for so long that the later ones cannot wait for their predecessors.

    Every second one sends no DISCONNECT, behind which the broker would ignore a second copy of its message.
    """
    sensors = 600
    await distant(bed, B, A, delay_s=0.03)
    await until_up(await bed.tidegate(config(B)), 1)
    for number in range(sensors):
        if number % 2:
            with socket.create_connection((LB, 1883)) as sensor:
                message = Message(f"values/{LB}/{number}", b"21")
                sensor.sendall(mqtt.connect(Connect("shared")) + mqtt.publish(Connect.version, message, 0))
        else:
            publish_with_paho(LB, number, 21, "shared")
        await asyncio.sleep(0.025)
    await asyncio.sleep(SENSOR_WAIT_S + 1)
    arrived = sum(map(len, recorder.of(LB, sensors)))
    print(f"\nof {sensors} values, {arrived} arrive")
    assert recorder.of(LB, sensors) == [[21]] * sensors


async def test_after_one_broker_has_stopped_no_client_reaches_another_whose_api_has_closed(bed):
    """Other clients have found the first broker stopped, so this one meets no closed port."""
    first, second = CountingBrokers(bed, A), CountingBrokers(bed, B)
    nodes = [EmqxNode(host, "") for host in (A, B)]
    for host, node in zip((A, B), nodes, strict=True):
        bed.cleanup.callback(node.stop)
        await node.serve_api(socket.create_server((host, API_PORT)))
    lb = await bed.tidegate(config(A, B, pool='health.probe = "http"'))
    await until_up(lb, 2)
    nodes[0].stop()
    first.close()
    crowd = Crowd(Target(LB))
    await crowd.join(10)
    assert not crowd.failures
    await until_endpoint(lb, A, lambda view: view["state"] != "up")
    second.take_logins()
    nodes[1].stop()
    with socket.create_connection((LB, 1883)) as client:
        client.sendall(mqtt.connect(Connect("late", will=Message("wills", b"gone"))))
        await asyncio.sleep(1)
        assert second.take_logins() == []
    await crowd.leave()


@pytest.mark.parametrize("change", ["reload", "upgrade", "stop"])
async def test_a_change_of_the_instance_costs_waiting_clients_nothing(bed, mosquitto, recorder, change):
    """The broker is back within `drain.delay` and `drain.grace` of the stop."""
    count = 20
    lb = await bed.tidegate(config(A, settings='instance.handover = "lb.sock"'))
    await until_up(lb, 1)
    await mosquitto.stop()
    if change == "upgrade":
        # A new process looks for a working broker for 5 s before it takes over. The sensors must not use up their wait meanwhile.
        upgrading = asyncio.create_task(start(lb))
        await asyncio.sleep(3)
    crowd = Crowd(Target(LB))
    joining = asyncio.create_task(crowd.join(count))
    for value in range(3):
        for number in range(count):
            publish_with_paho(LB, number, value)
    await until_down(lb)
    await eventually(lambda: lb.metric("connections_open"), lambda found: found == 4 * count)

    if change == "reload":
        configure(lb, config(A, settings='instance.handover = "lb.sock"', pool='connect_timeout = "3s"'))
        await lb.command("reload")
    elif change == "upgrade":
        await upgrading
    else:
        lb.process.send_signal(signal.SIGTERM)
    await mosquitto.start()

    await joining
    await until(lambda: all(len(received) == 3 for received in recorder.of(LB, count)), SENSOR_WAIT_S)
    print(f"\n{change}: {crowd}; {sum(map(len, recorder.of(LB, count)))} of {3 * count} values")
    assert not crowd.failures
    assert recorder.of(LB, count) == [[0, 1, 2]] * count
    await crowd.leave()


async def seconds_until_refusal(host):
    began = time.monotonic()
    with pytest.raises(OSError):
        await Connection.open(await Target(host).open(), Connect("meter"))
    return time.monotonic() - began


async def test_a_client_with_a_list_of_servers_waits_only_early_in_an_outage(bed, mosquitto):
    lb = await beside_haproxy(bed)
    mosquitto.kill()
    await until_down(lb)
    early = await asyncio.gather(*map(seconds_until_refusal, (LB, PROXY)))
    late = await asyncio.gather(*map(seconds_until_refusal, (LB, PROXY)))
    print(f"\nrefused after {early[0]:.1f} s, and then after {late[0]:.1f} s; by HAProxy after {early[1]:.1f} s and {late[1]:.1f} s")
    assert WAIT_S - 1 < early[0] < WAIT_S + 1.5
    assert late[0] < 1.5


async def test_nobody_waits_for_a_pool_that_the_operator_has_drained(bed, mosquitto):
    lb = await beside_haproxy(bed)
    await lb.command("drain", "--force", f"{A}:1883")
    drained = await seconds_until_refusal(LB)
    mosquitto.kill()
    await eventually(lambda: lb.metric("probes_total", result="down"), lambda failed: failed >= 3)
    stopped = await seconds_until_refusal(LB)
    print(f"\nrefused after {drained:.1f} s, and after {stopped:.1f} s when the drained broker has stopped")
    assert drained < 1.5 and stopped < 1.5
