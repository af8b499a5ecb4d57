"""Configurations run in HAProxy or NGINX, and side by side in tidegate after `tidegate import`.

The same clients get the same results from both: the broker that they reach, the address that it sees, and whether they are refused.
"""

import asyncio
import itertools
import random

import pytest

from ..connection import Connection
from ..fake_broker import FakeBroker
from ..instance import ADMIN_PORT, binary
from ..mqtt import Connect
from ..process import SETUP_TIMEOUT_S, call, run
from ..rude import provoke
from ..stream import Target
from .bed import HAPROXY_DEFAULTS, LB, NGINX_HTTP, PROXY, A, B, C, eventually, nginx_main, start

REFUSED, SERVED = "refused", "served"
IDS = (f"visitor-{number}" for number in itertools.count())


@pytest.fixture(autouse=True)
async def brokers(bed, ca):
    """Brokers with plain MQTT, TLS and WebSocket. Each has its name in a retained message."""
    for name, host in (("a", A), ("b", B)):
        tls = (f"listener 8883 {host}", "certfile $folder/listener.pem", "keyfile $folder/listener.key")
        await bed.mosquitto(host, settings=(*tls, f"listener 80{host[-2:]} {host}", "protocol websockets"))
        await run("mosquitto_pub", "-h", host, "-t", "name", "-m", name, "-r", "-q", "1")


@pytest.fixture
async def fake(bed):
    return await bed.fake(FakeBroker(C, expects_proxy_header=True))


async def beside_haproxy(bed, port, text):
    """In `text`, @ stands for the address of the balancer."""
    await bed.haproxy(HAPROXY_DEFAULTS + text.replace("@", PROXY), port)
    await start_imported(bed, bed.write("ours.cfg", HAPROXY_DEFAULTS + text.replace("@", LB)))


async def beside_nginx(bed, port, text):
    await bed.nginx(text.replace("@", PROXY), port)
    await start_imported(bed, bed.write("ours.conf", nginx_main() + text.replace("@", LB)))


async def start_imported(bed, file):
    imported = await call(binary(), "import", str(file), "--lists", str(bed.folder))
    assert imported.returncode == 0, imported.stderr
    lb = bed.instance()
    lb.write_config(f'[admin]\nbind = "{LB}:{ADMIN_PORT}"\n{imported.stdout}')
    await start(lb)
    await eventually(lb.is_ready)


async def visit(target, header, asks_name, streams):
    # A timeout is no refusal, and fails the test.
    async with asyncio.timeout(SETUP_TIMEOUT_S):
        try:
            streams.append(stream := await target.open())
            stream.write(header)
            connection = await Connection.open(stream, Connect(next(IDS)))
        except OSError:
            return REFUSED
        if not asks_name:
            return SERVED
        connection.subscribe("name", qos=0)
        return (await anext(connection.messages())).payload.decode()


async def assert_both(*expected, header=b"", **target):
    """Connects one client for each expected result: the name of a broker, SERVED or REFUSED. They stay until the last has its own."""
    for host in (PROXY, LB):
        streams = []
        results = [await visit(Target(host, **target), header, SERVED not in expected, streams) for _ in expected]
        for stream in streams:
            stream.close()
        assert results == list(expected), "tidegate" if host == LB else "the original"


async def test_haproxy_with_tls_and_a_check_of_the_protocol(bed, ca):
    text = """
frontend mqtt
    bind @:1883
    bind @:8883 ssl crt $folder/both.pem
    tcp-request inspect-delay 2s
    tcp-request content reject unless { req.payload(0,0),mqtt_is_valid }
    default_backend a
backend a
    server a 127.0.0.21:1883 check
"""
    await beside_haproxy(bed, 8883, text)
    await assert_both("a")
    await assert_both("a", port=8883, tls=ca.client())
    for host in (PROXY, LB):
        assert (await provoke(Target(host), b"GET / HTTP/1.0\r\n\r\n")).data == b""


async def test_haproxy_with_client_certificates(bed, ca):
    text = """
global
    ca-base $folder
    crt-base $folder
listen devices
    bind @:8883 ssl crt both.pem ca-file ca.pem verify required
    server b 127.0.0.22:1883 check
"""
    await beside_haproxy(bed, 8883, text)
    await assert_both("b", port=8883, tls=ca.client("meter-7"))
    await assert_both(REFUSED, port=8883, tls=ca.client())


async def test_haproxy_with_server_names(bed, ca):
    text = """
frontend tls
    bind @:8883
    tcp-request inspect-delay 2s
    tcp-request content accept if { req_ssl_hello_type 1 }
    use_backend b if { req_ssl_sni -i b.example }
    default_backend a
backend a
    server a 127.0.0.21:8883 check
backend b
    server b 127.0.0.22:8883 check
"""
    await beside_haproxy(bed, 8883, text)
    await assert_both("b", port=8883, tls=ca.client(), server_name="b.example")
    await assert_both("a", port=8883, tls=ca.client(), server_name="other.example")


async def test_haproxy_with_lists_of_addresses(bed):
    bed.write("blocked.lst", "# blocked\n127.0.0.77\n")
    text = """
frontend mqtt
    bind @:1883
    acl trusted src 127.0.0.64/28
    tcp-request connection reject if { src -f $folder/blocked.lst }
    tcp-request connection reject unless trusted
    default_backend a
backend a
    server a 127.0.0.21:1883 check
"""
    await beside_haproxy(bed, 1883, text)
    await assert_both(REFUSED, source="127.0.0.77")
    await assert_both("a", source="127.0.0.78")
    await assert_both(REFUSED, source="127.0.0.90")


async def test_haproxy_with_a_limit_for_each_address(bed):
    text = """
frontend mqtt
    bind @:1883
    stick-table type ip size 1k expire 1m store conn_cur
    tcp-request connection track-sc0 src
    tcp-request connection reject if { sc0_conn_cur gt 2 }
    default_backend a
backend a
    server a 127.0.0.21:1883 check
"""
    await beside_haproxy(bed, 1883, text)
    await assert_both("a", "a", REFUSED)


async def test_haproxy_with_proxy_headers(bed, fake):
    text = """
frontend direct
    bind @:1883
    default_backend broker
frontend behind
    bind @:1884 accept-proxy
    default_backend broker
backend broker
    server broker 127.0.0.23:1883 send-proxy-v2
"""
    await beside_haproxy(bed, 1884, text)
    await assert_both(SERVED, source="127.0.0.79")
    await assert_both(SERVED, port=1884, header=b"PROXY TCP4 203.0.113.5 127.0.0.1 1000 1883\r\n")
    await assert_both(REFUSED, port=1884)
    sources = [header.source[0] for header in fake.headers]
    assert (sources.count("127.0.0.79"), sources.count("203.0.113.5")) == (2, 2)


async def test_nginx_with_limits_and_a_range_of_addresses(bed, fake):
    text = """
stream {
    limit_conn_zone $binary_remote_addr zone=clients:1m;
    upstream broker { least_conn; server 127.0.0.23:1883; }
    server {
        listen @:1883;
        allow 127.0.0.64/28;
        deny all;
        limit_conn clients 2;
        proxy_protocol on;
        proxy_pass broker;
    }
}
"""
    await beside_nginx(bed, 1883, text)
    await assert_both(SERVED, SERVED, REFUSED, source="127.0.0.79")
    await assert_both(REFUSED, source="127.0.0.90")


async def test_nginx_with_certificates_on_both_sides(bed, ca):
    text = """
stream {
    ssl_certificate listener.pem;
    ssl_certificate_key listener.key;
    server {
        listen @:8883 ssl;
        ssl_client_certificate ca.pem;
        ssl_verify_client on;
        proxy_pass 127.0.0.21:1883;
    }
    server {
        listen @:8884 ssl;
        proxy_pass 127.0.0.22:8883;
        proxy_ssl on;
    }
}
"""
    await beside_nginx(bed, 8884, text)
    await assert_both("a", port=8883, tls=ca.client("meter-7"))
    await assert_both(REFUSED, port=8883, tls=ca.client())
    await assert_both("b", port=8884, tls=ca.client())


async def test_nginx_with_a_map_of_server_names(bed, ca):
    text = """
stream {
    map $ssl_preread_server_name $name { hostnames; .b.example b; default a; }
    upstream a { server 127.0.0.21:8883; }
    upstream b { server 127.0.0.22:8883; }
    server { listen @:8883; ssl_preread on; proxy_pass $name; }
}
"""
    await beside_nginx(bed, 8883, text)
    for server_name, broker in (("b.example", "b"), ("deep.b.example", "b"), ("other.example", "a")):
        await assert_both(broker, port=8883, tls=ca.client(), server_name=server_name)


async def test_nginx_with_a_websocket(bed):
    server = """
    server {
        listen @:8083;
        location /mqtt {
            proxy_pass http://127.0.0.21:8021;
            proxy_http_version 1.1;
            proxy_set_header Upgrade $http_upgrade;
            proxy_set_header Connection "upgrade";
        }
    }
"""
    await beside_nginx(bed, 8083, f"http {{\n{NGINX_HTTP}{server}}}\n")
    await assert_both("a", port=8083, ws_path="/mqtt")
    await assert_both(REFUSED, port=8083, ws_path="/other")


CIPHER_WORDS = """ALL DEFAULT HIGH MEDIUM COMPLEMENTOFDEFAULT COMPLEMENTOFALL RSA kRSA aRSA ECDSA aECDSA DH DHE EDH kEDH ECDH ECDHE EECDH kECDHE
AES AES128 AES256 AESGCM AESCCM AESCCM8 CHACHA20 ARIA ARIA128 ARIAGCM CAMELLIA CAMELLIA256 CBC SHA SHA1 SHA256 SHA384 MD5 SSLv3 TLSv1 TLSv1.2
aNULL eNULL PSK DSS"""
CIPHER_NAMES = ("AES128-SHA", "AES256-GCM-SHA384", "ECDHE-RSA-AES128-SHA256", "ECDHE-RSA-AES256-GCM-SHA384", "DHE-RSA-AES128-GCM-SHA256")
# Each list has one suite that tidegate has, too. Only some builds of OpenSSL have the excluded ciphers.
CIPHER_LIST_END = "!3DES:!RC4:!SEED:!IDEA:ECDHE-ECDSA-CHACHA20-POLY1305"


def generated_cipher_list(dice):
    def word():
        aliases = "+".join(dice.sample(CIPHER_WORDS.split(), dice.choice((1, 1, 2))))
        return dice.choice(("", "", "", "!", "!", "-", "+")) + (dice.choice(CIPHER_NAMES) if dice.random() < 0.15 else aliases)

    start = dice.choice(("", "", "DEFAULT:", "HIGH:!kRSA:", "HIGH:!CBC:", "ECDHE:!SHA:", "!CBC:", "!RSA:!SHA:!SHA256:"))
    return start + ":".join([*(word() for _ in range(dice.randint(1, 5))), CIPHER_LIST_END])


async def test_a_cipher_list_gets_a_todo_exactly_if_openssl_finds_cbc_or_rsa_key_exchange_in_it(bed):
    dice, verdicts = random.Random(1), []
    # tidegate cannot know that this machine's OpenSSL lacks DHE.
    without_dhe = ":!DHE" if (await call("openssl", "ciphers", "DHE")).returncode else ""
    for ciphers in (generated_cipher_list(dice) + without_dhe for _ in range(200)):
        listed = await call("openssl", "ciphers", "-stdname", ciphers)
        # Such as "TLS_RSA_WITH_AES_128_CBC_SHA - AES128-SHA SSLv3 Kx=RSA Au=RSA Enc=AES(128) Mac=SHA1".
        suites = [line.split() for line in listed.stdout.splitlines()]
        usable = [suite for suite in suites if suite[4] in ("Kx=RSA", "Kx=DH", "Kx=ECDH") and suite[5] in ("Au=RSA", "Au=ECDSA")]
        if not any(suite[2] == "ECDHE-ECDSA-CHACHA20-POLY1305" for suite in usable):
            continue
        verdicts.append(any("_CBC_" in suite[0] or suite[4] == "Kx=RSA" for suite in usable))
        source = bed.write("ours.cfg", f"listen mqtt\n bind :8883 ssl crt site.pem ciphers {ciphers}\n server a {A}:1883\n")
        imported = await call(binary(), "import", str(source))
        assert imported.stdout.count("legacy_pool") == verdicts[-1], ciphers
    assert min(verdicts.count(True), verdicts.count(False)) >= 30
