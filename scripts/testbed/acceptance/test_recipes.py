"""The advice of the guide and of docs/behind-a-balancer.md as it is written, under connected devices with wills."""

import asyncio
import json
import re
import shutil
import signal
import socket
import ssl

import pytest

from ..certificates import Authority
from ..emqx_node import API_PORT, EmqxNode
from ..instance import http_get
from ..process import call, run
from ..stream import TLS_CONTEXT, WS_PATH, Target
from ..subscribers import Subscribers
from .bed import NGINX_HTTP, REPOSITORY, Bed, eventually, nginx_main, throughout
from .manual import BALANCER, BROKERS, DEVICE_ADDRESS, DEVICES, INSTANCES, RoundRobin, connect, example, init_tier, start_tier, until_served

pytestmark = [pytest.mark.full, pytest.mark.timed]

RECIPES, BEHIND = "guide/9-*", "behind-a-balancer.md"
BOTH_MODES = pytest.mark.parametrize("holds", [False, True], ids=["defaults", "holds"])


@pytest.fixture(autouse=True)
def _needs_namespace(has_namespace):
    if not has_namespace:
        pytest.skip("no right to a network namespace")


async def moves(action, *groups, holds):
    """With holds, no will is published. Without them, each device that moves has one."""
    connects, wills = sum(devices.connects for devices in groups), sum(devices.wills for devices in groups)
    await action
    for devices in groups:
        await until_served(devices)
    moved = sum(devices.connects for devices in groups) - connects
    assert moved > 0
    assert sum(devices.wills for devices in groups) == (0 if holds else wills + moved)


async def stop_one_and_kill_another(hosts, *groups, holds):
    async def kill():
        hosts[1].instance.kill()

    await moves(hosts[0].stop(), *groups, holds=holds)
    await hosts[0].start()
    await moves(kill(), *groups, holds=False)


def turn_holds_on(host):
    host.append(example("wills.md", "[goodbye]"))


def follow_the_guide(host):
    host.edit(r"^#(?=\w)", "")
    weighted = example("guide/7-*", "weight = 2").replace("10.0.0.14", BROKERS[2]).replace(":1883", ":1884")
    host.edit(r"^\[pools\.brokers\].*\nendpoints = .*\n", weighted)
    pool_settings = host.instance.config.read_text().partition(weighted)[2]

    consumers = example(RECIPES, "[pools.consumers]")
    host.edit(r'^name = "mqtt"\n', r"\g<0>" + re.search(r"rules = .*\n", consumers)[0])
    host.append(consumers[consumers.index("[pools.consumers]") :].replace(":1883", ":1884") + pool_settings)
    host.append(example("name.md", "[name_server]"))
    host.append(example("guide/6-*", "client_ca"))
    host.append(example("guide/7-*", "[log]"))
    host.append(example("guide/7-*", "mqtt-ws"))
    host.append(example(RECIPES, "tcp_keepalive"))
    host.edit(r"^\[\[listeners\]\].*\n", r'\g<0>pool = "brokers"\n')
    host.append(example(RECIPES, "[pools.dashboard]"))
    turn_holds_on(host)


async def start_emqx(bed):
    await run("mosquitto_passwd", "-c", "-b", str(bed.folder / "passwords"), "tidegate", bed.read("probe.password").strip())
    await bed.mosquitto(*BROKERS, settings=("password_file $folder/passwords",))
    nodes = [EmqxNode(address, bed.read("emqx.token").strip(), can_evacuate=True) for address in BROKERS]
    for address, node in zip(BROKERS, nodes, strict=True):
        bed.cleanup.callback(node.stop)
        await node.serve_api(socket.create_server((address, API_PORT)))
        await node.serve_mqtt(socket.create_server((address, 1884)), expects_proxy_header=True)
    return nodes


async def install_certificates(bed):
    """Returns the TLS settings of a device."""
    authority = Authority(bed.folder, "devices")
    await authority.create()
    await authority.issue("meter")
    await authority.issue("new", ["subjectAltName=" + ",".join(f"IP:{address}" for address in INSTANCES)])
    for source, target in (("devices.pem", "devices.crt"), ("new.pem", "server.crt"), ("new.key", "server.key")):
        shutil.copy(bed.folder / source, bed.folder / target)
    bed.write("devices.crl", await authority.list_of([]))
    return authority.client("meter")


def at_any_instance(port, tls=None, ws_path=None):
    return RoundRobin(Target(address, port, tls, ws_path=ws_path, source=DEVICE_ADDRESS) for address in INSTANCES)


async def test_all_advice_of_the_guide_works_together(bed):
    hosts = await init_tier(bed, "--emqx", "--name", "mqtt.example.com")
    nodes = await start_emqx(bed)
    await start_tier(hosts)
    tls = await install_certificates(bed)
    for host in hosts:
        follow_the_guide(host)
    survivor = hosts[2]
    await survivor.command("reload", "--all")

    async def brokers(field):
        pools = json.loads(await survivor.command("pools", "--json"))["pools"]
        return {pool["name"]: [each[field] for each in pool["endpoints"]] for pool in pools}

    async def evacuate():
        nodes[1].is_evacuating = True
        await eventually(lambda: brokers("cluster_connections"), lambda counts: counts["brokers"][1] == counts["consumers"][1] == 0)
        nodes[1].close_clients()
        nodes[1].is_evacuating = False

    all_up = {pool: ["up"] * 3 for pool in ("brokers", "consumers", "dashboard")}
    await eventually(lambda: brokers("state"), lambda states: states == all_up)
    listeners = [at_any_instance(1883), at_any_instance(8084, tls, WS_PATH), *(at_any_instance(port, tls) for port in (8883, 8884, 8885))]
    async with Subscribers("meter", listeners).running() as meters, Subscribers("ingest", [at_any_instance(1883)]).running() as consumers:
        await connect(meters)
        await connect(consumers)
        await eventually(lambda: brokers("cluster_connections"), lambda counts: sum(counts["consumers"]) == DEVICES)
        assert sum(node.sources.count(DEVICE_ADDRESS) for node in nodes) == 2 * DEVICES
        await throughout(5, lambda: brokers("state"), lambda states: states == all_up)
        assert "Problems: none" in await survivor.command("top", "--once")

        await moves(survivor.command("empty", f"{BROKERS[0]}:1884"), meters, consumers, holds=True)
        await survivor.command("undrain", f"{BROKERS[0]}:1884")
        await moves(evacuate(), meters, consumers, holds=True)
        await stop_one_and_kill_another(hosts, meters, consumers, holds=True)

    await eventually(lambda: survivor.command("name"), lambda text: hosts[1].address not in text.splitlines()[0])
    await eventually(lambda: brokers("state"), lambda states: states == all_up)
    assert (await http_get(survivor.address, API_PORT, "/api/v5/load_rebalance/availability_check"))[0] == 200
    # The routing probes of the two pools must not take over each other's sessions.
    assert not re.findall(r"Client tidegate\S+ already connected", bed.read(f"mosquitto-{BROKERS[0]}.log"))


async def tier_with(bed, holds, *options):
    hosts = await init_tier(bed, *options)
    if holds:
        for host in hosts:
            turn_holds_on(host)
    return hosts


@BOTH_MODES
async def test_bridged_mosquittos(bed, holds):
    hosts = await tier_with(bed, holds)
    brokers = [await bed.mosquitto(BROKERS[0])]
    for number, address in enumerate(BROKERS[1:], 2):
        bridge = example(RECIPES, "topic # both").replace("broker-2", f"broker-{number}")
        brokers.append(await bed.mosquitto(address, settings=tuple(bridge.splitlines())))
    await start_tier(hosts)
    async with Subscribers("meter", [at_any_instance(1883), at_any_instance(8883, TLS_CONTEXT)]).running() as devices:
        await connect(devices)
        await moves(hosts[0].command("empty", f"{BROKERS[1]}:1883"), devices, holds=holds)
        await brokers[1].stop()
        await stop_one_and_kill_another(hosts, devices, holds=holds)
        brokers[2].kill()
        await until_served(devices)


async def survives_behind_a_balancer(hosts, holds, target):
    async with Subscribers("meter", [target]).running() as devices:
        await connect(devices)
        assert f"from {DEVICE_ADDRESS}" in await hosts[0].command("why", "meter-0")
        await stop_one_and_kill_another(hosts, devices, holds=holds)


@BOTH_MODES
async def test_behind_haproxy(bed, holds):
    hosts = await tier_with(bed, holds)
    await bed.mosquitto(*BROKERS)
    for host in hosts:
        host.edit(r'^(\[admin\].*|\[\[listeners\]\]\nname = "mqtt")\n(.+\n)+', "")
        host.append(example(BEHIND, "accept_proxy").replace("127.0.0.1:9090", f"{host.address}:9090"))
    await start_tier(hosts)
    # The brokers have port 1883 at the other addresses of this namespace.
    config = bed.write("haproxy.cfg", example(BEHIND, "send-proxy-v2").replace("*:1883", f"{BALANCER}:1883"))
    bed.start("haproxy", "haproxy", "-db", "-f", str(config))
    await survives_behind_a_balancer(hosts, holds, Target(BALANCER, source=DEVICE_ADDRESS))


@BOTH_MODES
async def test_behind_nginx(bed, holds):
    hosts = await tier_with(bed, holds)
    await bed.mosquitto(*BROKERS)
    for host in hosts:
        host.append(example(BEHIND, "trust_forwarded"))
    await start_tier(hosts)
    config = bed.write("nginx.conf", f"{nginx_main()}http {{\n{NGINX_HTTP}{example(BEHIND, 'proxy_pass')}}}\n")
    bed.start("nginx", "nginx", "-e", "stderr", "-p", str(bed.folder), "-c", str(config))
    await survives_behind_a_balancer(hosts, holds, Target(BALANCER, 80, ws_path=WS_PATH, source=DEVICE_ADDRESS))


@BOTH_MODES
async def test_behind_traefik_beside_a_web_site(bed: Bed, holds: bool) -> None:
    if not shutil.which("traefik"):
        pytest.skip("traefik is not installed, and micromamba did not provide it")
    hosts = await tier_with(bed, holds, "--name", "mqtt.example.com")
    await bed.mosquitto(*BROKERS)
    (setting,) = re.findall(r"`(accept_proxy = .*?)`", (REPOSITORY / "docs" / BEHIND).read_text())
    for host in hosts:
        host.edit(r'^name = "mqtts"\n', rf"\g<0>{setting}\n")
    await start_tier(hosts)
    web_site = "http: {routers: {web: {rule: PathPrefix(`/`), tls: {}, service: ping@internal}}}\n"
    config = bed.write("routes.yaml", example(BEHIND, "HostSNI") + web_site)
    options = (f"--entryPoints.websecure.address={BALANCER}:443", "--ping.manualRouting", "--global.checkNewVersion=false")
    bed.start("traefik", "traefik", f"--providers.file.filename={config}", *options)
    browse = ("curl", "--insecure", "--noproxy", "*", "--resolve", f"www.example.com:443:{BALANCER}", "https://www.example.com")
    await eventually(lambda: call(*browse), lambda result: result.stdout == "OK")
    # Traefik's health checks must not pass for clients that fail.
    await throughout(5, lambda: hosts[0].command("top", "--once"), lambda text: "Problems: none" in text)
    tls = ssl.create_default_context(cafile=bed.folder / "ca.crt")
    await survives_behind_a_balancer(hosts, holds, Target(BALANCER, 443, tls, "mqtt.example.com", source=DEVICE_ADDRESS))


async def test_the_health_path_answers_behind_a_proxy_header(bed):
    async def status():
        reader, writer = await asyncio.open_connection(host.address, 8083)
        writer.write(f"PROXY TCP4 {BALANCER} {host.address} 40000 8083\r\nGET /healthz HTTP/1.1\r\nHost: lb\r\n\r\n".encode())
        line = await reader.readline()
        writer.close()
        return int(line.split()[1])

    host, *_ = await init_tier(bed)
    host.append(example(BEHIND, "health_path").replace("trust_forwarded", "accept_proxy"))
    await host.start()
    assert await status() == 200
    host.instance.process.send_signal(signal.SIGTERM)
    await eventually(status, lambda code: code == 503)
