"""MQTT over WebSocket with Paho, Paho Java, MQTT.js and Chromium. The brokers are reached over TCP, and over mosquitto's WebSocket."""

import asyncio
import itertools
import os
import queue
import random
import re
import signal
import sys
from pathlib import Path

import paho.mqtt.client as paho
import pytest

from ..crowd import Crowd
from ..instance import http_get
from ..machine import packaged
from ..mqtt import Version
from ..process import SETUP_TIMEOUT_S, run
from ..rude import provoke
from ..stream import Target
from .bed import LB, NGINX_HTTP, PROXY, A, B, C, eventually, listens, until_up

PROGRAMS = Path(__file__).parent / "programs"
MANUAL = Path(__file__).parents[3] / "docs"
WS, WSS, ONE_ORIGIN = 8083, 8084, 7083
PREFACE_TIMEOUT_S = 3
LISTENERS = """
log.access = "all"
[[listeners]]
name = "ws"
bind = "$host:8083"
protocol = "mqtt-ws"
ws = { path = "/mqtt", health_path = "/healthz" }
preface_timeout = "3s"
trust_forwarded = { from = ["127.0.0.30"] }
[[listeners]]
bind = "$host:8084"
protocol = "mqtt-ws"
tls = { cert = "listener.pem", key = "listener.key" }
[[listeners]]
name = "app"
bind = "$host:7083"
protocol = "mqtt-ws"
ws = { origins = ["https://app.example"] }
[[listeners]]
bind = "$host:1883"
[pools.brokers]
health = { probe = "mqtt" }
"""
POOLS = {
    "tcp": 'endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]',
    "ws": 'endpoints = ["127.0.0.21:8021", "127.0.0.22:8022", "127.0.0.23:8023"]\ntransport = "ws"',
}
# mosquitto's WebSocket does not answer a megabyte, even without tidegate.
PAYLOAD_BYTES_MAX = {"tcp": 1_000_000, "ws": 65535}


@pytest.fixture
def to_brokers():
    return "tcp"


@pytest.fixture
async def brokers(bed):
    # mosquitto opens a WebSocket port on all addresses, so each broker needs another one.
    return [await bed.mosquitto(host, settings=(f"listener 80{host[-2:]} {host}", "protocol websockets")) for host in (A, B, C)]


@pytest.fixture
async def lb(bed, ca, brokers, to_brokers):
    lb = await bed.tidegate(LISTENERS + POOLS[to_brokers])
    await until_up(lb, 3)
    return lb


def assert_paho_talks(host, port, bytes_max=1_000_000, tls=None):
    """Sends messages to itself in all versions, QoS levels and sizes."""
    sizes = [size for size in (0, 1, 125, 126, 65535, 1_000_000) if size <= bytes_max]
    for version in (paho.MQTTv311, paho.MQTTv5):
        client, received = paho.Client(paho.CallbackAPIVersion.VERSION2, transport="websockets", protocol=version), queue.Queue()
        if tls:
            client.tls_set_context(tls)
        client.on_connect = lambda *_: client.subscribe("echo", 2)
        client.on_subscribe = lambda *_: received.put("subscribed")
        client.on_message = lambda _client, _data, message: received.put(message.payload)
        client.connect(host, port)
        client.loop_start()
        try:
            assert received.get(timeout=SETUP_TIMEOUT_S) == "subscribed"
            for qos, size in itertools.product((0, 1, 2), sizes):
                client.publish("echo", payload := random.randbytes(size), qos)
                is_unchanged = received.get(timeout=SETUP_TIMEOUT_S) == payload
                assert is_unchanged, (version, qos, size)
        finally:
            client.disconnect()
            client.loop_stop()


@pytest.mark.long
@pytest.mark.parametrize("to_brokers", POOLS)
async def test_paho_talks(ca, lb, to_brokers):
    assert_paho_talks(LB, WS, PAYLOAD_BYTES_MAX[to_brokers])
    assert_paho_talks(LB, WSS, PAYLOAD_BYTES_MAX[to_brokers], ca.client())


@pytest.mark.full
@pytest.mark.parametrize("to_brokers", POOLS)
async def test_mqtt_js_talks(ca, lb, to_brokers):
    modules = f"NODE_PATH={Path(packaged('/usr/share/nodejs/mqtt')).parent}:/usr/share/nodejs"
    for url in (f"ws://{LB}:{WS}/mqtt", f"wss://{LB}:{WSS}/mqtt"):
        print(await run("env", modules, "node", f"{PROGRAMS}/websocket.js", url, str(PAYLOAD_BYTES_MAX[to_brokers]), str(ca.certificate)))


def printed_listener(page):
    """The first example on a page of the manual that has a WebSocket listener."""
    examples = re.findall(r"```toml\n(.*?)```", (MANUAL / page).read_text(), re.DOTALL)
    return next(example for example in examples if 'protocol = "mqtt-ws"' in example)


@pytest.mark.full
async def test_paho_java_stays_connected_to_the_listeners_of_the_manual(bed, ca, brokers):
    """The library takes a WebSocket ping for an error. Its keep-alive is 60 s, so a longer silence includes a ping of its own."""
    if not (library := os.environ.get("PAHO_JAVA")):
        pytest.skip("PAHO_JAVA names no jar, and Maven did not provide one")
    bed.write("server.crt", bed.read("listener.pem"))
    bed.write("server.key", bed.read("listener.key"))
    listeners = printed_listener("websocket.md") + printed_listener("behind-a-balancer.md")
    lb = await bed.tidegate(f"{listeners.replace('0.0.0.0:', '$host:')}[pools.brokers]\n{POOLS['tcp']}")
    await until_up(lb, 3)
    await run("javac", "-cp", library, "-d", str(bed.folder), f"{PROGRAMS}/Quiet.java")
    urls = (f"wss://{LB}:{WSS}/mqtt", f"ws://{LB}:{WS}/mqtt")
    clients = [run("java", "-cp", f"{library}:{bed.folder}", "Quiet", url, str(ca.certificate), "70") for url in urls]
    print(*await asyncio.gather(*clients))


async def browse(bed, url):
    """Opens a page that sends itself a message over this WebSocket, and then publishes its result."""
    bed.start("pages", sys.executable, "-m", "http.server", "--bind", PROXY, "--directory", str(PROGRAMS), "8000")
    await eventually(lambda: listens(PROXY, 8000))
    options = ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--disable-background-networking"]
    options += ["--ignore-certificate-errors", f"--user-data-dir={bed.folder}/chromium", "--remote-debugging-port=0"]
    page = f"http://{PROXY}:8000/browser.html?{url}"
    browser = bed.start("chromium", "setsid", "env", f"HOME={bed.folder}", packaged("/usr/lib/chromium/chromium"), *options, page)
    bed.cleanup.callback(os.killpg, browser.pid, signal.SIGKILL)


@pytest.mark.full
@pytest.mark.parametrize("url", [f"ws://{LB}:{WS}/mqtt", f"wss://{LB}:{WSS}/mqtt"])
async def test_a_page_in_chromium_talks(bed, lb, url):
    results = [bed.start(f"result-{host}", "mosquitto_sub", "-h", host, "-t", "page/result", "-C", "1") for host in (A, B, C)]
    await browse(bed, url)
    await eventually(lambda: "".join(each.output() for each in results), lambda result: f"60000 bytes by {url}" in result)


@pytest.mark.full
async def test_a_page_of_another_origin_is_refused(bed, lb):
    await browse(bed, f"ws://{LB}:{ONE_ORIGIN}/mqtt")
    await eventually(lambda: lb.metric("websocket_upgrades_refused_total", listener="app", reason="origin"))


async def test_clients_over_tcp_and_websocket_are_balanced_together(brokers, lb):
    websocket = Target(LB, WS, ws_path="/mqtt")
    staying = Crowd(Target(LB), websocket, version=Version.V3_1_1)
    await staying.join(30, talks_every_s=1)
    await eventually(lb.connections, lambda counts: counts == [10, 10, 10])

    brokers[2].kill()
    await eventually(lb.connections, lambda counts: counts == [10, 10, 0])
    new = Crowd(websocket)
    await new.arrive(per_second=100, stay_s=0.2, count=300)
    await asyncio.gather(new.leave(), staying.leave())
    assert not new.harm
    assert staying.lost == 10


# The usual configuration for EMQX.
NGINX = f"""
http {{
    {NGINX_HTTP}
    server {{
        listen {PROXY}:8080;
        location / {{
            proxy_pass http://{LB}:{WS};
            proxy_bind {PROXY};
            proxy_http_version 1.1;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection "upgrade";
            proxy_set_header X-Forwarded-For $proxy_add_x_forwarded_for;
        }}
    }}
}}
"""


async def test_behind_nginx_the_log_has_the_address_of_the_client(bed, lb):
    await bed.nginx(NGINX, 8080)
    assert (await http_get(PROXY, 8080, "/healthz"))[0] == 200
    assert_paho_talks(PROXY, 8080)
    await eventually(
        lambda: [line for line in lb.log.read_text().splitlines() if 'transport="ws"' in line],
        lambda lines: any(f"client=127.0.0.1:0 peer={PROXY}" in line for line in lines),
    )


UNFINISHED = b"GET /mqtt HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
INVALID = (
    UNFINISHED,
    UNFINISHED + b"X: " + b"a" * 9000,
    UNFINISHED + b"X: a\rSet-Cookie: b\r\n\r\n",
    UNFINISHED + b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: short\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n",
    UNFINISHED + b"A: b\r\n" * 100 + b"\r\n",
    b"GET /../../etc/passwd HTTP/1.1\r\n\r\n",
    b"\x16\x03\x01\x00\x05hello",
)


@pytest.mark.timed
async def test_invalid_requests_are_closed_counted_and_forgotten(lb, quick):
    async def send(request):
        async with turns:
            return await provoke(Target(LB, WS), request, slowly=b"a" * 100 if request is UNFINISHED else b"", byte_s=0.2)

    async def counted():
        reasons = ("upgrade_refused", "preface_timeout", "tls_on_plain_port")
        return sum([await lb.metric("connections_closed_total", listener="ws", reason=reason) for reason in reasons])

    count, turns = 1000 if quick else 10000, asyncio.Semaphore(900)
    before_kib = lb.process.status("VmRSS")
    replies = await asyncio.gather(*map(send, itertools.islice(itertools.cycle(INVALID), count)))

    assert max(reply.closed_after_s for reply in replies) < PREFACE_TIMEOUT_S + 3
    await eventually(counted, lambda closed: closed == count)
    assert lb.process.status("VmRSS") <= before_kib + 12288
    assert_paho_talks(LB, WS)
