"""The PROXY headers that tidegate sends. HAProxy and NGINX log the addresses that they read; the fake broker also reads the TLVs."""

import asyncio
import re
import socket
import ssl

import pytest

from .. import mqtt
from ..connection import Connection
from ..fake_broker import FakeBroker
from ..mqtt import Connect
from ..stream import Target
from .bed import HAPROXY_DEFAULTS, LB, PROXY, A, eventually, until_endpoint, until_up

CLIENT, SERVER_NAME = "127.0.0.77", "mqtt.example.test"
# The bits of PP2_TYPE_SSL (§2.2.5): TLS, a certificate on this connection, and one in its TLS session.
HAS_TLS, CERTIFICATE_NOW, CERTIFICATE_IN_SESSION = 1, 2, 4

HAPROXY = f"""
global
    log stdout format raw local0
{HAPROXY_DEFAULTS}
listen proxied
    bind {PROXY}:1883 accept-proxy
    log global
    log-format "src=%[src]|%[src_port] dst=%[dst]|%[dst_port] authority=%[fc_pp_authority]"
    server broker {A}:1883
"""
NGINX = """
stream {
    log_format proxied 'src=$proxy_protocol_addr|$proxy_protocol_port dst=$proxy_protocol_server_addr|$proxy_protocol_server_port ';
    access_log $folder/nginx.log proxied;
    server { listen 127.0.0.30:1883 proxy_protocol; proxy_pass 127.0.0.21:1883; }
}
"""


@pytest.fixture(autouse=True)
def has_ipv6(bed):
    try:
        socket.create_server(("::1", 0), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("no IPv6 on loopback")


def config(version, health='probe = "tcp"'):
    return f"""
[[listeners]]
bind = "$host:1883"
[[listeners]]
bind = "[::1]:1883"
name = "six"
[[listeners]]
bind = "$host:8883"
tls = {{ cert = "listener.pem", key = "listener.key", client_ca = "ca.pem", client_auth = "optional" }}
[pools.brokers]
endpoints = ["{PROXY}:1883"]
proxy_protocol = "v{version}"
health = {{ {health}, interval = "2s", timeout = "2s" }}
"""


async def visit(target):
    """Connects a client and disconnects it. Returns its address with the port, and its cipher."""
    stream = await target.open()
    address, cipher = stream.info("sockname")[:2], stream.info("cipher")
    (await Connection.open(stream, Connect("visitor"))).close()
    return address, cipher and cipher[0]


def resume(context):
    """Connects twice with one TLS session, which asyncio cannot do. Returns the second address."""
    session = None
    for _ in range(2):
        with context.wrap_socket(socket.create_connection((LB, 8883), 30), server_hostname=SERVER_NAME, session=session) as client:
            client.sendall(mqtt.connect(Connect("visitor")))
            assert client.recv(64) == mqtt.connack(mqtt.Version.V3_1_1)
            session, is_resumed, address = client.session, client.session_reused, client.getsockname()
    assert is_resumed
    return address


def header_of(fake, address):
    (header,) = [header for header in fake.headers if header.source == address]
    return header


@pytest.fixture
async def fake(bed, ca):
    fake = await bed.fake(FakeBroker(PROXY, expects_proxy_header=True))
    yield fake
    assert not fake.errors


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("receiver", ["haproxy", "nginx"])
async def test_other_proxies_read_the_addresses(bed, ca, receiver, version):
    await bed.mosquitto(A)
    proxy = await (bed.haproxy(HAPROXY, 1883) if receiver == "haproxy" else bed.nginx(NGINX, 1883))
    await until_up(await bed.tidegate(config(version)), 1)

    visits = [(Target(LB, source=CLIENT), ""), (Target("::1"), "")]
    if (receiver, version) == ("haproxy", 2):
        visits.append((Target(LB, 8883, ca.client(), SERVER_NAME), f"authority={SERVER_NAME}"))
    for target, tlv in visits:
        (host, port), _ = await visit(target)
        line = f"src={host}|{port} dst={target.host}|{target.port} {tlv}"
        await eventually(proxy.output, lambda log: line in log)
        print(f"{receiver} logs {line}")
    assert not re.search("invalid|malformed|proxy header|broken header", proxy.output(), re.IGNORECASE)


@pytest.mark.parametrize("version", [1, 2])
async def test_a_plain_client_has_a_header_without_tls(bed, fake, version):
    await until_up(await bed.tidegate(config(version)), 1)
    for target, family in ((Target(LB, source=CLIENT), "TCP4"), (Target("::1"), "TCP6")):
        address, _ = await visit(target)
        header = header_of(fake, address)
        assert (header.version, header.command, header.family) == (version, "PROXY", family)
        assert not header.tlvs.keys() & {"ssl", "authority"}


@pytest.mark.parametrize("tls", ["1.2", "1.3"])
async def test_the_header_describes_the_tls_session(bed, ca, fake, tls):
    await until_up(await bed.tidegate(config(2)), 1)
    context = ca.client("meter-7", ssl.TLSVersion[f"TLSv{tls.replace('.', '_')}"])
    context.set_alpn_protocols(["mqtt"])

    address, cipher = await visit(Target(LB, 8883, context, SERVER_NAME))
    tlvs = header_of(fake, address).tlvs
    print(tlvs)
    assert (tlvs["alpn"], tlvs["authority"]) == ("mqtt", SERVER_NAME)
    flags = HAS_TLS | CERTIFICATE_NOW | CERTIFICATE_IN_SESSION
    assert tlvs["ssl"].items() >= {"client": flags, "verify": 0, "cn": "meter-7", "version": f"TLSv{tls}", "cipher": cipher}.items()

    tlvs = header_of(fake, await asyncio.to_thread(resume, context)).tlvs
    assert tlvs["ssl"].items() >= {"client": HAS_TLS | CERTIFICATE_IN_SESSION, "verify": 0, "cn": "meter-7"}.items()


async def test_the_header_has_nothing_that_a_tls_client_did_not_send(bed, ca, fake):
    await until_up(await bed.tidegate(config(2)), 1)
    address, _ = await visit(Target(LB, 8883, ca.client()))
    tlvs = header_of(fake, address).tlvs
    assert tlvs["ssl"]["client"] == HAS_TLS
    assert tlvs["ssl"]["verify"] != 0
    assert "cn" not in tlvs["ssl"]
    assert "alpn" not in tlvs


@pytest.mark.parametrize("probe", ["tcp", "mqtt"])
async def test_probes_send_their_own_address_so_a_broker_need_not_know_local(bed, fake, probe):
    fake.closes_on_local = True
    await until_up(await bed.tidegate(config(2, f'probe = "{probe}"')), 1)
    for header in await eventually(lambda: fake.headers):
        assert (header.version, header.command, header.source[0], header.tlvs) == (2, "PROXY", "127.0.0.1", {})
    await visit(Target(LB))


async def test_probes_send_local_if_told_to(bed, fake):
    fake.closes_on_local = True
    lb = await bed.tidegate(config(2, 'probe = "mqtt", proxy_command = "local"'))
    await until_endpoint(lb, PROXY, lambda view: view["state"] == "down")
    assert any(header.command == "LOCAL" and "noop" in header.tlvs for header in fake.headers)
