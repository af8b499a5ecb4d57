"""TLS and PROXY headers at the edge, with OpenSSL, HAProxy, NGINX and mosquitto."""

import os
import random
import re
import shutil
import struct

import pytest

from .. import mqtt
from ..certificates import DEVICE, Authority, self_signed
from ..crowd import Crowd
from ..fake_broker import FakeBroker
from ..instance import binary, has_jemalloc
from ..machine import packaged
from ..process import call
from ..proxy_header import SIGNATURE
from ..rude import provoke
from ..stream import Target
from .bed import HAPROXY_DEFAULTS, LB, PROXY, SERVER_NAMES, TIER, A, B, eventually, start, until_endpoint, until_up

MQTTS, DEVICES = 8883, 8884
TERMINATING = """
[[listeners]]
bind = "$host:8883"
tls = { cert = "listener.pem", key = "listener.key" }
[[listeners]]
bind = "$host:8884"
tls = { cert = "listener.pem", key = "listener.key", client_ca = "ca.pem", crl = "ca.crl" }
[pools.plain]
endpoints = ["127.0.0.21:1883"]
"""
# On a busy machine, tidegate looks at the files only every ten seconds.
FILES_READ_S = 12


@pytest.fixture
async def tier(bed, ca):
    await ca.issue("revoked")
    await ca.revoke("revoked")
    await bed.mosquitto(A)
    tier = await bed.tier(TERMINATING)
    for member in tier:
        await until_up(member, 1)
    return tier


@pytest.fixture
def s_client(bed):
    """Connects and disconnects with OpenSSL, and returns its output. Sessions are kept in files, by name."""

    async def s_client(host, port, *, version="tls1_3", certificate=None, save=None, resume=None):
        options = ["-connect", f"{host}:{port}", f"-{version}", "-CAfile", f"{bed.folder}/ca.pem", "-ign_eof"]
        options += ["-cert", f"{bed.folder}/{certificate}.pem", "-key", f"{bed.folder}/{certificate}.key"] if certificate else []
        options += ["-sess_out", f"{bed.folder}/{save}"] if save else []
        options += ["-sess_in", f"{bed.folder}/{resume}"] if resume else []
        # With TLS 1.3, the ticket comes together with the CONNACK.
        result = await call("openssl", "s_client", *options, stdin=mqtt.connect(mqtt.Connect("openssl")) + mqtt.DISCONNECT)
        return result.stdout + result.stderr

    return s_client


def handshake(output):
    """Returns "New" or "Reused". A handshake that failed has no cipher, and gives all of the output."""
    found = re.search(r"^(New|Reused), TLS", output, re.MULTILINE)
    return found[1] if found else output


def alert(output):
    found = re.search(r"alert ([a-z ]+)", output)
    return found and found[1]


@pytest.mark.parametrize(("version", "elsewhere"), [("tls1_2", "New"), ("tls1_3", "Reused")])
async def test_a_session_resumes_on_its_instance_and_with_tls_1_3_on_any(tier, s_client, version, elsewhere):
    await s_client(TIER[1], MQTTS, version=version, save="anonymous")
    for host in TIER:
        expected = "Reused" if host == TIER[1] else elsewhere
        assert handshake(await s_client(host, MQTTS, version=version, resume="anonymous")) == expected
    # But not on a listener that requires a certificate.
    assert handshake(await s_client(TIER[1], DEVICES, version=version, certificate="meter-7", resume="anonymous")) == "New"

    await s_client(TIER[1], DEVICES, version=version, certificate="meter-7", save="device")
    for host, expected in ((TIER[1], "Reused"), (TIER[2], elsewhere)):
        assert handshake(await s_client(host, DEVICES, version=version, certificate="meter-7", resume="device")) == expected

    await tier[1].command("reload")
    assert handshake(await s_client(TIER[1], MQTTS, version=version, resume="anonymous")) == "Reused"


async def test_a_ticket_lasts_for_one_hour_but_not_for_three(tier, s_client):
    try:
        library = packaged("/usr/lib/*/faketime/libfaketime.so.1")
    except FileNotFoundError as error:
        pytest.skip(str(error))
    can_preload = "libc.so" in (await call("ldd", binary())).stdout and not has_jemalloc()
    dynamic = binary() if can_preload else os.environ.get("TIDEGATE_DYNAMIC")
    if not dynamic:
        pytest.skip("libfaketime needs a dynamic binary without jemalloc, and TIDEGATE_DYNAMIC names none")
    await s_client(LB, MQTTS, save="session")
    for hours, expected in ((1, "Reused"), (3, "New")):
        tier[2].kill()
        # The command `faketime` would be the parent of the process, and signals would not reach tidegate.
        wrapper = ("env", f"LD_PRELOAD={library}", f"FAKETIME=+{hours}h", "FAKETIME_DONT_FAKE_MONOTONIC=1")
        await start(tier[2], dynamic, wrapper)
        await eventually(tier[2].is_ready)
        assert handshake(await s_client(TIER[2], MQTTS, resume="session")) == expected


async def test_an_invalid_client_certificate_gets_its_alert(bed, ca, tier, s_client):
    strangers = Authority(bed.folder, "strangers")
    await strangers.create()
    await strangers.issue("stranger")
    await self_signed(bed.folder, "own", "basicConstraints=critical,CA:FALSE")
    await ca.issue("expired", DEVICE, years=(2020, 2021))
    await ca.issue("early", DEVICE, years=(2048, 2049))
    await ca.issue("authority", ["basicConstraints=CA:TRUE"])
    await ca.issue("version-1", [])

    expected = {
        "meter-7": None,
        "version-1": None,
        None: "certificate required",
        "revoked": "certificate revoked",
        "expired": "certificate expired",
        "early": "certificate expired",
        "stranger": "unknown ca",
        "own": "unknown ca",
    }
    assert {name: alert(await s_client(LB, DEVICES, certificate=name)) for name in expected} == expected
    assert alert(await s_client(LB, DEVICES, certificate="authority"))


async def test_a_newly_revoked_device_is_refused_despite_its_session(ca, tier, s_client):
    def resume():
        return s_client(TIER[1], DEVICES, certificate="meter-7", resume="session")

    await s_client(LB, DEVICES, certificate="meter-7", save="session")
    assert handshake(await resume()) == "Reused"
    await ca.revoke("meter-7")
    await eventually(resume, lambda output: alert(output) == "certificate revoked", FILES_READ_S)


@pytest.mark.long
async def test_a_renewed_certificate_is_served_once_its_key_is_there(bed, ca, tier, s_client, quick):
    async def served():
        return re.search(r"^subject=CN ?= ?(\w+)", await s_client(LB, MQTTS), re.MULTILINE)[1]

    await ca.issue("renewed", [SERVER_NAMES])
    for suffix in ("pem", "key"):
        shutil.copy(bed.folder / f"listener.{suffix}", bed.folder / f"former.{suffix}")
    crowd = Crowd(Target(LB, MQTTS, ca.client()))
    crowd.arrive(per_second=50 if quick else 200, stay_s=0.05)

    shutil.copy(bed.folder / "renewed.pem", bed.folder / "listener.pem")
    await eventually(tier[0].log.read_text, lambda log: "a changed file cannot be used" in log)
    assert await served() == "listener"

    # By renaming, and then the former files by writing in place.
    for suffix in ("pem", "key"):
        (bed.folder / f"renewed.{suffix}").rename(bed.folder / f"listener.{suffix}")
    await eventually(served, lambda name: name == "renewed", FILES_READ_S)
    for suffix in ("pem", "key"):
        shutil.copy(bed.folder / f"former.{suffix}", bed.folder / f"listener.{suffix}")
    await eventually(served, lambda name: name == "listener", FILES_READ_S)

    await crowd.leave()
    print(crowd)
    assert not crowd.harm


BEHIND = """
[[listeners]]
bind = "$host:1883"
accept_proxy = { from = ["127.0.0.1"] }
[[listeners]]
bind = "$host:8883"
accept_proxy = { from = ["127.0.0.1"] }
tls = { cert = "listener.pem", key = "listener.key" }
[pools.brokers]
endpoints = ["127.0.0.21:1883"]
proxy_protocol = "v2"
"""
HAPROXY = f"""{HAPROXY_DEFAULTS}
listen v1
    bind {PROXY}:1001
    server lb {LB}:1883 send-proxy source 127.0.0.1
listen v2
    bind {PROXY}:1002
    unique-id-format %[uuid()]
    server lb {LB}:1883 send-proxy-v2-ssl-cn proxy-v2-options unique-id,crc32c source 127.0.0.1
listen tls
    bind {PROXY}:1003
    server lb {LB}:8883 send-proxy-v2 source 127.0.0.1
"""
NGINX = f"stream {{ server {{ listen {PROXY}:1004; proxy_bind 127.0.0.1; proxy_protocol on; proxy_pass {LB}:1883; }} }}"


def damaged_headers(count):
    tlvs = b"\x20\x00\x0d\x05\x00\x00\x00\x00\x22\x00\x05meter" + b"\x02\x00\x04host" + b"\xea\x00\x03\x01vp"
    v2 = SIGNATURE + b"\x21\x11" + struct.pack(">H8B2H", 12 + len(tlvs), 192, 0, 2, 1, 192, 0, 2, 2, 4000, 1883) + tlvs
    rng = random.Random(14)
    for _ in range(count):
        header = bytearray(rng.choice([b"PROXY TCP4 192.0.2.1 192.0.2.2 4000 1883\r\n", v2]))
        for _ in range(rng.randint(1, 8)):
            header[rng.randrange(len(header))] = rng.randrange(256)
        yield header[: rng.randint(1, len(header))] if rng.random() < 0.5 else header + rng.randbytes(rng.randint(1, 600))


async def test_behind_other_balancers_the_broker_gets_the_address_of_the_client(bed, ca, quick):
    broker = await bed.fake(FakeBroker(A, expects_proxy_header=True))
    lb = await bed.tidegate(BEHIND)
    await until_up(lb, 1)
    await bed.haproxy(HAPROXY, 1003)
    await bed.nginx(NGINX, 1004)

    # Before the clients, so that they also show that it still serves.
    count = 500 if quick else 10000
    for header in damaged_headers(count):
        await provoke(Target(LB), header, half_closes=True)
    await eventually(lambda: lb.metric("connections_closed_total"), lambda closed: closed == count)

    for port, tls in ((1001, None), (1002, None), (1003, ca.client()), (1004, None)):
        broker.headers.clear()
        crowd = Crowd(Target(PROXY, port, tls, source="127.0.0.77"))
        await crowd.join(1)
        assert not crowd.harm, port
        assert "127.0.0.77" in [header.source[0] for header in broker.headers], port


TO_TLS = """
[[listeners]]
bind = "$host:1883"
pool = "trusted"
[[listeners]]
bind = "$host:8883"
tls = "passthrough"
routes = { "mqtt.example.test" = "passed", default = "plain" }
[pools.plain]
endpoints = ["127.0.0.21:1883"]
[pools.passed]
endpoints = ["127.0.0.22:8883"]
[pools.trusted]
endpoints = ["127.0.0.22:8883"]
tls = { ca = "ca.pem", server_name = "localhost", cert = "meter-7.pem", key = "meter-7.key" }
[pools.untrusted]
endpoints = ["127.0.0.22:8883"]
tls = { ca = "strangers.pem", server_name = "localhost", cert = "meter-7.pem", key = "meter-7.key" }
health = { interval = "200ms" }
"""


async def test_a_broker_that_requires_tls_and_a_certificate_is_reached(bed, ca):
    await Authority(bed.folder, "strangers").create()
    files = ("cafile $folder/ca.pem", "certfile $folder/listener.pem", "keyfile $folder/listener.key")
    await bed.mosquitto(A)
    await bed.mosquitto(B, settings=(f"listener 8883 {B}", *files, "require_certificate true", "use_identity_as_username true"))
    lb = await bed.tidegate(TO_TLS)
    await eventually(lb.is_ready)

    # By tidegate's own TLS, and by the client's, which is passed through for its server name.
    for target in (Target(LB), Target(LB, 8883, ca.client("meter-7"), "mqtt.example.test")):
        crowd = Crowd(target)
        await crowd.join(5)
        assert not crowd.harm, target
    await until_endpoint(lb, B, lambda view: view["state"] == "down" and "TLS: invalid peer certificate" in str(view), pool="untrusted")
