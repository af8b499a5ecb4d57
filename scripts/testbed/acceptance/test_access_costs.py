"""What the safe defaults cost: the lookup of a request's user, and tickets of TLS 1.2 that only their own instance opens.

Times scatter, so each test alternates between its two sides, and judges the ratios of the pairs.
"""

import asyncio
import itertools
import socket
import ssl
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from .. import mqtt
from ..bench.interval import Ratio
from ..instance import ADMIN_PORT
from ..loadgen import Clients, Loadgen
from ..process import SETUP_TIMEOUT_S, run
from .bed import HAPROXY_DEFAULTS, LB, TIER, A, Bed, eventually, listens, until_up

pytestmark = [pytest.mark.timed, pytest.mark.full]

POOL = f'[pools.brokers]\nendpoints = ["{A}:1883"]\n'
HOSTS = TIER[:2]
FLEET, AT_ONCE, BATCH = 5000, 32, 200
# A lookup that reads the table of all sockets takes dozens of times as long with 9000 clients.
GROWTH_MAX = 1.25


def summary(ratios):
    ratio = Ratio.of(ratios)
    low, high = ratio.interval()
    print(f"ratio {ratio.value:.2f}, 95 % between {low:.2f} and {high:.2f}, of {len(ratios)} pairs")
    return ratio.value


def request_us():
    """The time of a request without a token, on a connection of its own, so that its user is looked up."""
    begin = time.perf_counter()
    with socket.create_connection((LB, ADMIN_PORT), SETUP_TIMEOUT_S) as connection, connection.makefile("rb") as response:
        connection.sendall(b"GET /api/v1/status HTTP/1.0\r\n\r\n")
        assert b" 200 " in response.readline()
        response.read()
    return (time.perf_counter() - begin) * 1e6


async def test_a_request_without_a_token_takes_no_longer_with_9000_clients_than_with_ten(bed, has_namespace):
    if not has_namespace:
        pytest.skip("no right to a network namespace, and the machine's settings must stay")
    # Otherwise the sockets of the closed clients would stay in the kernel's table.
    Path("/proc/sys/net/ipv4/tcp_max_tw_buckets").write_text("0")
    bed.cleanup.callback(Loadgen("broker", f"{A}:1883").end)
    lb = await bed.tidegate(f'[[listeners]]\nbind = "$host:1883"\n{POOL}')
    await until_up(lb, 1)
    clients = Clients(processes=1)
    bed.cleanup.callback(clients.end)
    clients.targets([f"{LB}:1883"])

    async def median_us(count):
        present = clients.connected()
        clients.all(f"close {max(present - count, 0)}")
        # In batches, so that a slow machine does not fall behind until clients give up.
        for first in range(present, count, BATCH):
            assert clients.open(min(BATCH, count - first), rate=0)["failed"] == 0
        await eventually(lambda: lb.metric("connections_open"), lambda found: found == count, 120)
        # The instance writes the log lines of the closed clients.
        await asyncio.sleep(1)
        return statistics.median(request_us() for _ in range(300))

    ratios = []
    for pair in range(10):
        times = {count: await median_us(count) for count in ((9000, 10) if pair % 2 else (10, 9000))}
        print(f"10 clients: {times[10]:.0f} us, 9000 clients: {times[9000]:.0f} us")
        ratios.append(times[9000] / times[10])
    assert summary(ratios) <= GROWTH_MAX


async def two_tidegates(bed, pem):
    tier = await bed.tier(f'[[listeners]]\nbind = "$host:8883"\ntls = {{ cert = "{pem}", key = "{pem}" }}\n{POOL}', HOSTS)
    for member in tier:
        await until_up(member, 1)
    return [member.process for member in tier]


async def two_haproxies(bed, pem):
    processes = []
    for host in HOSTS:
        config = bed.write(f"{host}.cfg", f"{HAPROXY_DEFAULTS}listen mqtts\nbind {host}:8883 ssl crt {pem}\nserver a {A}:1883 check\n")
        processes.append(bed.start(host, "haproxy", "-db", "-f", str(config)))
        await eventually(lambda: listens(host, 8883))
    return processes


def join(bed, context, host, sessions):
    """Logs in one client for each session, which it offers. Returns their new sessions."""

    def join_one(number, session):
        plain = socket.create_connection((host, 8883), SETUP_TIMEOUT_S)
        connection = bed.cleanup.enter_context(context.wrap_socket(plain, session=session))
        connection.sendall(mqtt.connect(mqtt.Connect(f"device-{number}")))
        assert connection.recv(4) == mqtt.connack(mqtt.Version.V3_1_1)
        assert connection.session.has_ticket and not connection.session_reused
        return connection.session

    with ThreadPoolExecutor(AT_ONCE) as threads:
        return list(threads.map(join_one, itertools.count(), sessions))


async def failover_us(folder, start_two, pem):
    """The CPU time that the survivor takes for each client of a killed balancer."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    folder.mkdir()
    bed = Bed(folder)
    with bed.cleanup:
        first, survivor = await start_two(bed, pem)
        sessions = join(bed, context, HOSTS[0], [None] * FLEET)
        before = survivor.cpu_us()
        first.kill()
        join(bed, context, HOSTS[1], sessions)
        return (survivor.cpu_us() - before) / FLEET


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("key", ["ec -pkeyopt ec_paramgen_curve:P-256", "rsa:2048"], ids=["P-256", "RSA"])
async def test_a_failover_of_tls_1_2_clients_takes_no_more_cpu_time_than_behind_haproxy(bed, key):
    pem = bed.folder / "server.pem"
    await run("openssl", "req", "-x509", "-newkey", *key.split(), "-nodes", "-subj", "/CN=server", "-keyout", str(pem), "-out", str(pem))
    bed.cleanup.callback(Loadgen("broker", f"{A}:1883").end)
    ratios = []
    for pair in range(5):
        order = (two_tidegates, two_haproxies) if pair % 2 else (two_haproxies, two_tidegates)
        times = {start_two: await failover_us(bed.folder / f"{pair}-{start_two.__name__}", start_two, pem) for start_two in order}
        print(f"per client: tidegate {times[two_tidegates]:.0f} us, HAProxy {times[two_haproxies]:.0f} us")
        ratios.append(times[two_tidegates] / times[two_haproxies])
    assert summary(ratios) <= 1
