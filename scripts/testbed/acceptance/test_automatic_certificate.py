"""The tier gets one certificate by ACME, and keeps serving while its settings change and the CA misbehaves. The CA is Pebble.

Who orders and when is tested in the simulation, and the Debian package in acme.py. Each instance has a state folder of its own, so a
certificate reaches it only from the CA or from a member.
"""

import asyncio
import base64
import contextlib
import json
import re
import signal
import socket
import ssl
import time
from collections.abc import AsyncIterator, Sequence
from datetime import UTC, datetime
from pathlib import Path

import pytest

from ..certificates import Authority
from ..connection import Connection
from ..instance import GOSSIP_PORT, Instance, Json, binary
from ..mqtt import Connect
from ..process import SETUP_TIMEOUT_S, Process, SetupError, call, run
from ..stream import Target
from ..subscribers import Subscribers
from .bed import DNS, LB, PROXY, TIER, A, Bed, cluster, configure, eventually, start, throughout
from .manual import until_served
from .pebble import DAY_S, NEW_ORDER, CaProxy, Pebble, Response, from_base64

pytestmark = pytest.mark.timed

NAME, NEW_NAME = "mqtt.example.test", "devices.example.test"
RESOLVER = f"{DNS}:5353"
FILES, AUTOMATIC = 'cert = "listener.pem", key = "listener.key"', "acme = true"
# A first order may wait 30 s for members.
ORDER_WITHIN_S = 90
# RFC 5280, section 5.3.1.
KEY_COMPROMISE = 1

LIMITED = Response.problem(429, "rateLimited", "too many certificates")
ERROR_PAGE = Response(503, b"<html><body><h1>Down for maintenance</h1></body></html>", {"content-type": "text/html"})

API = ["status", "pools", "pools/brokers", "members", "acme", "name", "listeners", "config", "drains", "bans"]
API += [resource + query for resource in ("clients", "events", "problems", "history", "closing") for query in ("", "?tier")]


def config(issuer: Pebble | CaProxy | None, tls: str = AUTOMATIC, names: Sequence[str] = (NAME,), more: str = "") -> str:
    """`more` has dotted keys."""
    acme = issuer and (
        f'acme.names = {json.dumps(names)}\nacme.accept_terms = true\nacme.bind = "$host:80"\n'
        f'acme.directory = "{issuer.directory}"\nacme.ca_file = "{issuer.ca_file}"'
    )
    return f"""
instance.workers = 1
instance.state_dir = "$name.state"
instance.handover = "$name.state/handover.sock"
{more}
{acme or ""}
[[listeners]]
bind = "$host:8883"
tls = {{ {tls} }}
[pools.brokers]
endpoints = ["{A}:1883"]
"""


def write_records(bed: Bed, addresses: Sequence[str]) -> None:
    """NEW_NAME leads only to the last instance."""
    bed.write("hosts", "".join(f"{address} {NAME}\n" for address in addresses) + f"{TIER[-1]} {NEW_NAME}\n")


@pytest.fixture(autouse=True)
async def dns(bed: Bed, has_namespace: bool) -> Process:
    """Also prepares what else each test needs."""
    if not has_namespace:
        pytest.skip("port 80 needs the right to a network namespace")
    for name in ("lb", "lb-0", "lb-1", "lb-2"):
        (bed.folder / f"{name}.state").mkdir()
    await bed.mosquitto(A)
    write_records(bed, TIER)
    return await bed.dnsmasq()


@pytest.fixture
async def pebble(bed: Bed, dns: Process) -> Pebble:
    return await Pebble(bed, PROXY).start(RESOLVER)


@pytest.fixture
async def proxy(bed: Bed, pebble: Pebble) -> CaProxy:
    return await CaProxy(pebble).start(bed)


async def lead_name_to(bed: Bed, dns: Process, *addresses: str) -> None:
    reads = dns.output().count(f"read {bed.folder}/hosts")
    write_records(bed, addresses)
    dns.send_signal(signal.SIGHUP)
    await eventually(lambda: dns.output().count(f"read {bed.folder}/hosts") > reads)


async def start_tier(bed: Bed, text: str) -> list[Instance]:
    """All are seeds, as in the files of `init`, because the first order waits for no other instance."""
    return await bed.tier(text, seeds=TIER)


async def reload(member: Instance, text: str) -> None:
    configure(member, cluster(GOSSIP_PORT, TIER) + text)
    await member.command("reload")


async def served(instance: Instance, tls: ssl.SSLContext, name: str = NAME) -> str:
    """Returns the serial number of its certificate. Raises OSError unless that is valid for the name."""
    async with asyncio.timeout(SETUP_TIMEOUT_S):
        with contextlib.closing(await Target(instance.host, 8883, tls, name).open()) as stream:
            return stream.info("peercert")["serialNumber"]


async def common_serial(tier: Sequence[Instance], tls: ssl.SSLContext, name: str = NAME) -> str | None:
    serials = {await served(member, tls, name) for member in tier}
    return serials.pop() if len(serials) == 1 else None


async def until_all_serve(tier: Sequence[Instance], tls: ssl.SSLContext, name: str = NAME, other_than: str | None = None) -> str:
    __tracebackhide__ = True
    return await eventually(lambda: common_serial(tier, tls, name), lambda serial: serial not in (None, other_than), ORDER_WITHIN_S)


async def renew(tier: Sequence[Instance], tls: ssl.SSLContext, *options: str) -> str:
    """Asks the first instance. When the command ends, all have the new certificate."""
    former = await served(tier[0], tls)
    await tier[0].command("renew", *options)
    assert len({(await member.get("acme"))["expires_at"] for member in tier}) == 1
    return await until_all_serve(tier, tls, other_than=former)


async def until_failed(instance: Instance) -> Json:
    __tracebackhide__ = True
    return await eventually(lambda: instance.get("acme"), lambda view: view["failed_attempts"] and not view["ordering"], ORDER_WITHIN_S)


async def top(instance: Instance) -> str:
    """Returns it in one line, because long problems are wrapped."""
    return " ".join((await instance.command("top", "--once")).split())


@contextlib.asynccontextmanager
async def no_handshake_fails(tier: Sequence[Instance], tls: ssl.SSLContext) -> AsyncIterator[None]:
    failures: list[str] = []
    is_over = asyncio.Event()

    async def visit(member: Instance) -> None:
        while not is_over.is_set():
            try:
                await served(member, tls)
            except OSError as error:
                failures.append(f"{member.name}: {error!r}")
            await asyncio.sleep(0.02)

    visitors = asyncio.gather(*map(visit, tier))
    try:
        yield
    finally:
        is_over.set()
        await visitors
    assert not failures


def stored_file(instance: Instance) -> Path:
    (file,) = (instance.config.parent / f"{instance.name}.state").glob("acme-*.json")
    return file


async def test_a_rolling_reload_changes_the_names_without_a_failed_handshake_or_validation(bed: Bed, pebble: Pebble) -> None:
    tier = await start_tier(bed, config(pebble))
    former = await until_all_serve(tier, pebble.client)
    async with no_handshake_fails(tier, pebble.client):
        # The CA validates the new name at the last instance, which does not know that name yet.
        for count, member in enumerate(tier, 1):
            await reload(member, config(pebble, names=(NAME, NEW_NAME)))
            await until_all_serve(tier[:count], pebble.client, NEW_NAME)
            assert all([await served(other, pebble.client) == former for other in tier[count:]])
    assert (pebble.issued(), pebble.failed_validations()) == (2, 0)


async def test_the_way_from_files_over_staging_to_production_never_serves_the_staging_certificate(
    bed: Bed, ca: Authority, pebble: Pebble, proxy: CaProxy
) -> None:
    staging = await Pebble(bed, PROXY, "staging", 15000).start(RESOLVER)
    files_or_production = ca.client()
    files_or_production.load_verify_locations(pebble.root)
    tier = await start_tier(bed, config(None, FILES))
    async with no_handshake_fails(tier, files_or_production):
        for member in tier:
            await reload(member, config(staging, FILES))
        for member in tier:
            await eventually(lambda: member.get("acme"), lambda view: view["expires_at"], ORDER_WITHIN_S)
        await eventually(lambda: top(tier[0]), lambda text: "no certificate" not in text)
        # While production is down, the certificate of the trial is the only automatic one.
        proxy.intercept = lambda _: ERROR_PAGE
        for member in tier:
            await reload(member, config(proxy))
        await until_failed(tier[-1])
        assert await common_serial(tier, ca.client())
        proxy.intercept = lambda _: None
        await tier[0].command("renew")
        serial = await until_all_serve(tier, pebble.client)
    # Both certificates are stored now.
    tier[0].kill()
    await start(tier[0])
    assert await served(tier[0], pebble.client) == serial
    assert (staging.issued(), pebble.issued()) == (1, 1)


async def test_one_instance_in_a_sandbox_serves_an_rsa_key_beside_client_ca(bed: Bed, dns: Process, ca: Authority, pebble: Pebble) -> None:
    await lead_name_to(bed, dns, LB)
    text = config(pebble, f'{AUTOMATIC}, client_ca = "ca.pem"', more='instance.sandbox = true\nacme.key_type = "rsa2048"')
    # Port 80 of all addresses, which is the default.
    lb = await bed.tidegate(re.sub(r"acme\.bind.*", "", text))
    device = ca.client("meter-7", ssl.TLSVersion.TLSv1_2)
    device.load_verify_locations(pebble.root)
    device.set_ciphers("ECDHE-RSA-AES128-GCM-SHA256")
    await until_all_serve([lb], device)
    serial = await renew([lb], device)
    (await Connection.open(await Target(LB, 8883, device, NAME).open(), Connect("meter-7"))).close()
    with pytest.raises(OSError):
        await Connection.open(await Target(LB, 8883, pebble.client, NAME).open(), Connect("stranger"))
    assert stored_file(lb).stat().st_mode & 0o777 == 0o600
    assert lb.process.status("NoNewPrivs") == 1

    pebble.process.kill()
    lb.kill()
    await start(lb)
    assert await served(lb, device) == serial


async def test_a_dead_address_is_named_in_the_error_and_its_instance_catches_up(bed: Bed, dns: Process, pebble: Pebble) -> None:
    *living, dead = tier = await start_tier(bed, config(pebble))
    await until_all_serve(tier, pebble.client)
    dead.kill()
    await eventually(lambda: living[0].command("members"), lambda table: table.count(" alive ") == len(living), ORDER_WITHIN_S)
    async with no_handshake_fails(living, pebble.client):
        # The CA takes the first address of an answer, and the answers rotate.
        with pytest.raises(SetupError, match=rf"connection: .*{re.escape(dead.host)}"):
            for _ in range(20):
                await renew(living, pebble.client)
        assert pebble.failed_validations() == 1
        await lead_name_to(bed, dns, *(member.host for member in living))
        serial = await renew(living, pebble.client)
    issued = pebble.issued()
    await start(dead)
    assert await until_all_serve(tier, pebble.client) == serial
    assert (pebble.issued(), pebble.failed_validations()) == (issued, 1)


@pytest.mark.long
async def test_all_instances_obey_retry_after_also_after_a_restart(bed: Bed) -> None:
    # The renewal is due after 30 s, and the tier's own pauses are 3 s.
    pebble = await Pebble(bed, PROXY).start(RESOLVER, lifetime_s=60)
    proxy = await CaProxy(pebble).start(bed)
    wait_s = 35
    proxy.intercept = lambda request: LIMITED.retry_after(wait_s) if request.path == NEW_ORDER and len(proxy.orders()) == 2 else None
    tier = await start_tier(bed, config(proxy))
    former = await until_all_serve(tier, pebble.client)
    next_attempt_at = (await until_failed(tier[0]))["next_attempt_at"]
    refused = proxy.orders()[1]
    # The tier counts whole seconds.
    assert int(refused.at) + wait_s <= next_attempt_at < refused.at + wait_s + 10

    async def all_show_the_pause() -> None:
        for member in tier:
            assert (await until_failed(member))["next_attempt_at"] == next_attempt_at
            assert await member.metric("acme_failed_attempts", error="rateLimited") == 1
            assert await member.metric("acme_next_attempt_timestamp_seconds") == next_attempt_at
            clock = f"{datetime.fromtimestamp(next_attempt_at, UTC):%H:%M:%S}"
            await eventually(lambda: top(member), lambda text: "rateLimited: too many certificates" in text and clock in text)

    await all_show_the_pause()
    for member in tier:
        member.kill()
    await asyncio.gather(*map(start, tier))
    await all_show_the_pause()
    await until_all_serve(tier, pebble.client, other_than=former)
    assert not [request for request in proxy.requests if request.method == "POST" and refused.at < request.at < next_attempt_at]
    assert (len(proxy.orders()), pebble.issued()) == (3, 2)
    assert await tier[0].metric("acme_failed_attempts") == 0


@pytest.mark.parametrize(
    ("response", "kind", "words", "pause_s"),
    [
        pytest.param(LIMITED.retry_after(2**64 - 1), "rateLimited", "too many certificates", 2 * DAY_S, id="huge Retry-After"),
        pytest.param(LIMITED.retry_after("Fri, 31 Dec 9999 23:59:59 GMT"), "rateLimited", "too many", 2 * DAY_S, id="distant date"),
        pytest.param(ERROR_PAGE, "caUnreachable", "503", 60, id="HTML 503"),
        pytest.param(ERROR_PAGE.retry_after(3600), "caUnreachable", "503", 3600, id="HTML 503 with Retry-After"),
    ],
)
async def test_a_refused_first_order_is_explained_and_has_a_bounded_pause(
    bed: Bed, dns: Process, pebble: Pebble, proxy: CaProxy, response: Response, kind: str, words: str, pause_s: int
) -> None:
    await lead_name_to(bed, dns, LB)
    proxy.intercept = lambda request: response if request.path == NEW_ORDER else None
    lb = await bed.tidegate(config(proxy))
    view = await until_failed(lb)
    (order,) = proxy.orders()
    assert view["error_type"] == kind and words in view["error"] and "<" not in view["error"]
    assert int(order.at) <= view["next_attempt_at"] - pause_s <= time.time()
    await eventually(lambda: top(lb), lambda text: view["error"] in text)
    with pytest.raises(ConnectionRefusedError):
        await served(lb, pebble.client)

    proxy.intercept = lambda _: None
    await lb.command("renew")
    await until_all_serve([lb], pebble.client)


@pytest.mark.long
async def test_a_frozen_ca_ends_the_order_and_delays_neither_clients_nor_a_reload(bed: Bed, pebble: Pebble) -> None:
    tier = await start_tier(bed, config(pebble))
    serial = await until_all_serve(tier, pebble.client)
    async with no_handshake_fails(tier, pebble.client):
        pebble.process.send_signal(signal.SIGSTOP)
        renewal = asyncio.create_task(call(*tier[0].command_line("renew")))
        await eventually(lambda: tier[0].get("acme"), lambda view: view["ordering"])
        await reload(tier[0], config(pebble, more='log.access = "errors"'))
        assert await tier[0].is_ready()
        (await Connection.open(await Target(LB, 8883, pebble.client, NAME).open(), Connect("meter-7"))).close()
        assert not renewal.done()
        result = await asyncio.wait_for(renewal, ORDER_WITHIN_S)
        assert result.returncode != 0 and "no response within" in result.stderr, result
        assert await common_serial(tier, pebble.client) == serial
        pebble.process.send_signal(signal.SIGCONT)
        await renew(tier, pebble.client)


@pytest.mark.long
async def test_the_tier_renews_once_in_the_window_of_the_ca(bed: Bed) -> None:
    # Without a window, the renewal is due after 200 s. No window applies to the first 20 s.
    pebble = await Pebble(bed, PROXY).start(RESOLVER, lifetime_s=400)
    proxy = await CaProxy(pebble).start(bed)
    windows: dict[str, tuple[int, int]] = {}

    def window(certificate: str) -> tuple[int, int]:
        begin = int(time.time()) + (DAY_S if windows else 25)
        return windows.setdefault(certificate, (begin, begin + 5))

    proxy.window = window
    tier = await start_tier(bed, config(proxy))
    former = await until_all_serve(tier, pebble.client)
    ((certificate, (begin, end)),) = (await eventually(lambda: windows)).items()
    assert int.from_bytes(from_base64(certificate.partition(".")[2])) == int(former, 16)
    for member in tier:
        await eventually(lambda: member.get("acme"), lambda view: begin <= view["next_attempt_at"] < end)
    async with no_handshake_fails(tier, pebble.client):
        await until_all_serve(tier, pebble.client, other_than=former)
    _, renewal = proxy.orders()
    assert begin <= renewal.at < end + 10
    assert renewal.payload["replaces"] == certificate

    # The next window begins after the expiry.
    await eventually(lambda: len(windows) == 2)
    await throughout(2, lambda: tier[0].get("acme"), lambda view: abs(view["expires_at"] - view["next_attempt_at"] - 200) <= 1)


@pytest.mark.parametrize(
    "refusal",
    [
        pytest.param(Response.problem(409, "alreadyReplaced", "it has a replacement"), id="already replaced"),
        pytest.param(Response.problem(400, "malformed", "unknown field"), id="malformed"),
        pytest.param(None, id="dropped"),
    ],
)
async def test_an_order_is_repeated_without_replaces(
    bed: Bed, dns: Process, pebble: Pebble, proxy: CaProxy, refusal: Response | None
) -> None:
    await lead_name_to(bed, dns, LB)
    in_a_month = int(time.time()) + 30 * DAY_S
    proxy.window, proxy.confirms_replaces = lambda _: (in_a_month, in_a_month + DAY_S), False
    proxy.intercept = lambda request: refusal if "replaces" in request.payload else None
    lb = await bed.tidegate(config(proxy))
    await until_all_serve([lb], pebble.client)
    await renew([lb], pebble.client)
    assert ["replaces" in order.payload for order in proxy.orders()] == [False, True, False]
    assert pebble.issued() == 2


async def test_renew_leaked_waits_for_the_new_gossip_key_then_revokes_and_closes_the_account(
    bed: Bed, pebble: Pebble, proxy: CaProxy
) -> None:
    tier = await start_tier(bed, config(proxy))
    leaked = await until_all_serve(tier, pebble.client)
    old_key, new_key = bed.read("gossip.keys").strip(), (await call(binary(), "keygen")).stdout.strip()

    async def use_keys(*keys: str) -> None:
        bed.write("gossip.keys", "\n".join(keys) + "\n")
        await tier[0].command("reload", "--all")

    async with no_handshake_fails(tier, pebble.client):
        for keys in ((old_key, new_key), (new_key, old_key)):
            await use_keys(*keys)
            with pytest.raises(SetupError, match="finish the change of the gossip key"):
                await tier[0].command("renew", "--leaked")
        assert (len(proxy.orders()), (await pebble.status(leaked))["Status"]) == (1, "Valid")
        await use_keys(new_key)
        serial = await renew(tier, pebble.client, "--leaked")
    status = await pebble.status(leaked)
    assert (status["Status"], status["Reason"]) == ("Revoked", KEY_COMPROMISE)
    assert (await pebble.status(serial))["Status"] == "Valid"

    # Another instance has the new account, too.
    await renew(tier[::-1], pebble.client)
    former, new, latest = (order.account for order in proxy.orders())
    assert former != new == latest
    (closing,) = (request for request in proxy.requests if request.payload.get("status") == "deactivated")
    assert closing.account == former
    assert closing.response and json.loads(closing.response.body)["status"] == "deactivated"


async def test_an_upgrade_keeps_the_certificate_and_the_clients_and_the_new_process_renews(bed: Bed, pebble: Pebble) -> None:
    tier = await start_tier(bed, config(pebble))
    serial = await until_all_serve(tier, pebble.client)
    targets = [Target(host, 8883, pebble.client, NAME) for host in TIER]
    async with Subscribers("meter", targets).running() as devices, no_handshake_fails(tier, pebble.client):
        await devices.attach_application(Target(A))
        await devices.join(12)
        for member in tier:
            await start(member)
        assert (await common_serial(tier, pebble.client), pebble.issued()) == (serial, 1)
        await renew(tier, pebble.client)
        await until_served(devices)
        assert (devices.connects, devices.wills) == (12, 0)
        assert all(member.processes[0].exit_code is None for member in tier)
    assert (pebble.issued(), pebble.failed_validations()) == (2, 0)


async def test_an_upgrade_without_a_certificate_is_refused_and_its_advice_works(
    bed: Bed, dns: Process, ca: Authority, pebble: Pebble
) -> None:
    await lead_name_to(bed, dns, LB)
    lb = await bed.tidegate(config(None, FILES))
    async with no_handshake_fails([lb], ca.client()):
        configure(lb, config(pebble))
        refused = lb.spawn()
        await refused.ended()
        assert refused.exit_code != 0 and "change to [acme] by a reload" in refused.output()
        assert await lb.is_ready() and pebble.issued() == 0
    await lb.command("reload")
    serial = await until_all_serve([lb], pebble.client)
    async with no_handshake_fails([lb], pebble.client):
        await start(lb)
        await lb.processes[0].ended()
    assert (await served(lb, pebble.client), pebble.issued()) == (serial, 1)


async def test_a_failed_upgrade_leaves_a_listener_without_a_certificate_closed(bed: Bed, ca: Authority, pebble: Pebble) -> None:
    """The name has no address, so no order succeeds."""
    lb = await bed.tidegate(config(pebble))
    with socket.create_server((LB, 1884)):
        configure(lb, config(None, FILES) + '[[listeners]]\nbind = "$host:1884"\n')
        failed = lb.spawn()
        await failed.ended()
    assert "cannot bind" in failed.output()
    with pytest.raises(ConnectionRefusedError):
        await served(lb, ca.client())


async def traces_of_keys(instance: Instance) -> list[set[bytes]]:
    """Returns, for the stored key and the account key, pieces of the secret number as a program might write them."""
    keys = json.loads(stored_file(instance).read_text())["keys"]
    traces = []
    for form, key in (("PEM", keys["key"].encode()), ("DER", from_base64(keys["account"]))):
        text = (await call("openssl", "pkey", "-inform", form, "-noout", "-text", stdin=key)).stdout
        (digits,) = re.findall(r"^(?:priv|privateExponent):\n((?: .*\n)+)", text, re.MULTILINE)
        secret = bytes.fromhex(digits.replace(":", ""))
        # They overlap, so one has the alignment of any base64, and lies between the line breaks of PEM.
        pieces = [secret[offset : offset + 9] for offset in range(24)]
        texts = [text for piece in pieces for text in (piece.hex(), piece.hex().upper(), piece.hex(":"), str(list(piece))[1:-1])]
        texts += [text.replace(" ", "") for text in texts]
        traces.append({*pieces, *map(base64.b64encode, pieces), *map(base64.urlsafe_b64encode, pieces), *map(str.encode, texts)})
    return traces


def record_datagrams(bed: Bed) -> list[bytes]:
    """The list gets each UDP datagram of the test's namespace, with its headers."""
    datagrams: list[bytes] = []
    tap = bed.cleanup.enter_context(socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP))
    tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
    loop = asyncio.get_running_loop()
    loop.add_reader(tap, lambda: datagrams.append(tap.recv(65535)))
    bed.cleanup.callback(loop.remove_reader, tap)
    return datagrams


@pytest.mark.parametrize("key_type", ["p256", "rsa2048"])
async def test_no_key_is_in_a_log_a_report_the_api_or_a_datagram(bed: Bed, pebble: Pebble, proxy: CaProxy, key_type: str) -> None:
    datagrams = record_datagrams(bed)
    tier = await start_tier(bed, config(proxy, more=f'log.level = "debug"\nacme.key_type = "{key_type}"'))
    secrets: list[set[bytes]] = []
    outputs: list[tuple[str, bytes]] = []

    async def collect() -> None:
        for member in tier:
            await eventually(lambda: '"chain"' in stored_file(member).read_text())
            traces = await traces_of_keys(member)
            # The search finds a key where there is one.
            assert all(any(trace in stored_file(member).read_bytes() for trace in each) for each in traces)
            secrets.extend(traces)
            for path in ("/", "/healthz", "/readyz", "/metrics", *(f"/api/v1/{resource}" for resource in API)):
                status, body = await member.request(path)
                assert status == 200, path
                outputs.append((path, body))
            outputs.append(("report", (await run(*member.command_line("report", "-c", str(member.config), "-"))).encode()))

    await until_all_serve(tier, pebble.client)
    await collect()
    # While the revocation fails, the instance holds two keys and two accounts.
    proxy.intercept = lambda request: ERROR_PAGE if request.path == "/revoke-cert" else None
    failed = await call(*tier[0].command_line("renew", "--leaked"))
    assert "may not be revoked" in failed.stderr
    await collect()
    proxy.intercept = lambda _: None
    outputs += [("renew", (failed.stdout + failed.stderr + await tier[0].command("renew", "--leaked", "--json")).encode())]
    assert pebble.issued() == 2

    # A parser might quote a damaged file, and an upgrade passes state on.
    tier[1].kill()
    stored_file(tier[1]).write_text(stored_file(tier[1]).read_text().replace('"keys": {', '"keys": ', 1))
    await start(tier[1])
    await start(tier[2])
    await until_all_serve(tier, pebble.client)
    await collect()

    assert all("DEBUG" in member.log.read_text() for member in tier)
    assert any(int.from_bytes(datagram[22:24]) == GOSSIP_PORT for datagram in datagrams)
    outputs += [(member.log.name, member.log.read_bytes()) for member in tier] + [("datagrams", b"".join(datagrams))]
    traces = set().union(*secrets, [b"PRIVATE KEY"])
    assert not {where for where, output in outputs for trace in traces if trace in output}
