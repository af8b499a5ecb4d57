"""With default settings, tidegate holds back no will and cuts no working client. The devices are Paho's, over TCP and WebSocket."""

import asyncio
import signal

import pytest

from .. import firewall
from ..process import call, run, until
from ..runs import NAMESPACE_VARIABLE
from .bed import LB, TIER, A, B, eventually, throughout, until_endpoint, until_up
from .paho_device import DEVICE_SOURCE, KINDS, PASSWORD, Application, connect_devices

CONFIG = f"""
[[listeners]]
bind = "$host:1883"
[[listeners]]
bind = "$host:8083"
protocol = "mqtt-ws"
[pools.brokers]
endpoints = ["{A}:1883", "{B}:1883"]
"""
HOSTS = TIER[:2]
# One device of each kind, and another.
FIRST, SECOND = range(len(KINDS)), range(len(KINDS), 2 * len(KINDS))
AWAY_S = 5
# Longer than the default of `on_down_grace`.
PAUSE_S = 15
# Longer than TCP probes may stay unanswered if a client's keep-alive allows no more.
SILENCE_S = 105
# TCP doubles its pauses, so a connection may stay silent for as long again as it was cut.
RECOVERY_S = 60


async def tier_on_first_broker(bed, hosts=HOSTS):
    """New clients go to A until `turn_to_second_broker`."""
    tier = await bed.tier(CONFIG, hosts)
    for member in tier:
        await until_up(member, 2)
    await tier[0].command("drain", f"{B}:1883")
    for member in tier:
        await until_endpoint(member, B, lambda view: not view["eligible"])
    return tier


async def offer_second_broker(tier):
    await tier[0].command("undrain", f"{B}:1883")
    for member in tier:
        await until_up(member, 2)


async def turn_to_second_broker(tier):
    await offer_second_broker(tier)
    await tier[0].command("drain", f"{A}:1883")
    for member in tier:
        await until_endpoint(member, A, lambda view: not view["eligible"])


async def stop(tier):
    tier[0].process.send_signal(signal.SIGTERM)
    await eventually(lambda: tier[0].process.exit_code, lambda code: code == 0, within_s=60)


async def kick(tier):
    await tier[0].command("kick", DEVICE_SOURCE)


async def empty(tier):
    result = await call(*tier[0].command_line("empty", f"{A}:1883"))
    assert result.returncode == 0, result
    return result


def names(devices):
    return sorted(device.name for device in devices)


def keep_away(devices):
    for device in devices:
        device.may_connect.clear()


def let_return(devices):
    for device in devices:
        device.may_connect.set()


async def until_closed(devices):
    await eventually(lambda: [device.name for device in devices if device.is_connected], lambda connected: not connected)


async def until_received(devices, commands, within_s=30):
    await eventually(lambda: [device.received for device in devices], lambda found: found == [commands] * len(devices), within_s)


@pytest.mark.long
@pytest.mark.parametrize("close", [stop, kick, empty])
async def test_a_planned_close_publishes_each_will_also_of_a_device_that_is_then_denied(bed, close):
    """mosquitto would itself close the connection of a deleted account. So only the second broker has accounts, and gets the new logins."""
    passwords = bed.write("passwords", "".join(f"meter-{number}:{PASSWORD}\n" for number in FIRST))
    await run("mosquitto_passwd", "-U", str(passwords))
    await bed.mosquitto(A)
    await bed.mosquitto(B, settings=("password_file $folder/passwords",))
    tier = await tier_on_first_broker(bed)
    application = await Application().connect(bed, A)
    known, deleted = await connect_devices(bed, FIRST, HOSTS), await connect_devices(bed, SECOND, HOSTS)
    await turn_to_second_broker(tier)

    await close(tier)

    await eventually(lambda: all(len(device.logins) > 1 for device in known) and all(device.denials for device in deleted))
    await eventually(lambda: sorted(application.wills), lambda wills: wills == names(known + deleted))
    assert [len(device.logins) for device in deleted] == [1] * len(deleted)


@pytest.mark.parametrize("close", [stop, kick, empty])
async def test_a_persistent_session_gets_what_the_broker_has_queued_with_qos_0_during_a_move(bed, close):
    await bed.mosquitto(A, B)
    tier = await tier_on_first_broker(bed)
    application = await Application().connect(bed, A)
    devices = await connect_devices(bed, FIRST, HOSTS, keeps_session=True)
    await turn_to_second_broker(tier)
    keep_away(devices)

    closing = asyncio.create_task(close(tier))
    await until_closed(devices)
    # A will shows that the broker has seen the close. A message before that would be in transit.
    await until(lambda: len(application.wills) == len(devices), 10)
    await application.send(devices, "open")
    await application.send(devices, "close")
    let_return(devices)

    await until_received(devices, ["open", "close"])
    await closing


@pytest.mark.timed
async def test_empty_publishes_the_wills_and_waits_for_sessions_that_stay_away(bed):
    await bed.mosquitto(A, B)
    tier = await tier_on_first_broker(bed)
    application = await Application().connect(bed, A)
    # They return to the other instance.
    with_will = await connect_devices(bed, FIRST, HOSTS, keeps_session=True)
    without_will = await connect_devices(bed, SECOND, HOSTS, keeps_session=True, has_will=False)
    await offer_second_broker(tier)
    keep_away(devices := with_will + without_will)

    emptying = asyncio.create_task(empty(tier))
    await until_closed(devices)
    await throughout(AWAY_S, lambda: not emptying.done())
    assert sorted(application.wills) == names(with_will)
    let_return(devices[1:])
    await eventually(lambda: all(device.is_connected for device in devices[1:]))
    await throughout(2, lambda: not emptying.done())
    let_return(devices)

    result = await asyncio.wait_for(emptying, AWAY_S)
    await eventually(lambda: [device.logins for device in devices], lambda logins: logins == [[False, True]] * len(devices))
    assert "note:" in result.stderr and "goodbye.hold" in result.stderr


@pytest.fixture
def may_filter(has_namespace, monkeypatch):
    if not has_namespace:
        pytest.skip("firewall rules need the right to a network namespace")
    monkeypatch.setenv(NAMESPACE_VARIABLE, "yes")


async def assert_all_stayed(application, devices, commands):
    await application.send(devices, "last")
    await until_received(devices, [*commands, "last"], RECOVERY_S)
    assert [len(device.logins) for device in devices] == [1] * len(devices)
    assert application.wills == []


@pytest.mark.long
@pytest.mark.timed
async def test_a_brokers_host_that_pauses_until_it_is_down_cuts_nobody(bed, may_filter):
    await bed.mosquittos(A, B)
    (lb,) = await tier_on_first_broker(bed, (LB,))
    application = await Application().connect(bed, A)
    devices = await connect_devices(bed, FIRST, [LB])
    await offer_second_broker([lb])

    async with firewall.filtering(*firewall.cut_broker(A)):
        await application.send(devices, "in the pause")
        await until_endpoint(lb, A, lambda view: view["state"] == "down")
        await throughout(PAUSE_S, lambda: all(device.is_connected and len(device.logins) == 1 for device in devices))
    await assert_all_stayed(application, devices, ["in the pause"])


SILENCES = {
    "device": [f"ip saddr {DEVICE_SOURCE} drop", f"ip daddr {DEVICE_SOURCE} drop"],
    "broker": firewall.cut_broker(A),
}


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.parametrize("silent", SILENCES)
async def test_a_host_may_be_silent_for_as_long_as_the_keep_alive_allows(bed, may_filter, silent):
    await bed.mosquittos(A, B)
    (lb,) = await tier_on_first_broker(bed, (LB,))
    application = await Application().connect(bed, A)
    devices = await connect_devices(bed, FIRST, [LB], keep_alive_s=0) + await connect_devices(bed, SECOND, [LB], keep_alive_s=600)
    await offer_second_broker([lb])

    async with firewall.filtering(*SILENCES[silent]):
        await throughout(SILENCE_S, lambda: lb.connections(), lambda counts: counts == [len(devices), 0])
    await assert_all_stayed(application, devices, [])
