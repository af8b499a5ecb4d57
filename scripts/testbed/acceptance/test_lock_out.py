"""The will of a device that is locked out by its password, on the files of `init`."""

import asyncio
import contextlib

import pytest

from ..connection import Connection, Refused
from ..mqtt import Connect, Message
from ..process import run
from ..stream import Target
from .bed import Bed, ended_holds, eventually
from .manual import BROKERS, INSTANCES, RoundRobin, init_tier, start_tier

DEVICE = Connect("meter-99", keep_alive_s=60, will=Message("status/meter-99", b"offline"), password="secret")
# `goodbye.hold`, and the time that a will may take after it.
HOLD_S, SLACK_S = 30, 10


async def play_device(events: list[str]) -> None:
    """Retries each second, at all instances in turn."""
    instances = RoundRobin(map(Target, INSTANCES))
    while True:
        with contextlib.suppress(OSError):
            try:
                connection = await Connection.open(await instances.open(), DEVICE)
            except Refused:
                events.append("refused")
            else:
                events.append("accepted")
                async for _ in connection.messages():
                    pass
                connection.close()
        await asyncio.sleep(1)


async def collect(watcher: Connection, wills: list[Message]) -> None:
    async for will in watcher.messages():
        wills.append(will)


@pytest.mark.long
@pytest.mark.timed
@pytest.mark.parametrize("refuses_client_id", [True, False], ids=["refused id", "only the password"])
@pytest.mark.parametrize("has_holds", [False, True], ids=["by default", "with holds"])
async def test_the_will_is_published_unless_it_is_held_and_the_client_id_is_not_refused(
    bed: Bed, has_holds: bool, refuses_client_id: bool
) -> None:
    hosts = await init_tier(bed)
    for host in hosts if has_holds else []:
        host.append(f'[goodbye]\nhold = "{HOLD_S}s"\n')
    await bed.mosquitto(BROKERS[0])
    await start_tier(hosts)
    events, wills = list[str](), list[Message]()
    watcher = await Connection.open(await Target(BROKERS[0]).open(), Connect("watcher"))
    watcher.subscribe("status/#", 0)
    for task in (collect(watcher, wills), play_device(events)):
        bed.cleanup.callback(asyncio.create_task(task).cancel)
    await eventually(lambda: events == ["accepted"])

    if refuses_client_id:
        setting = f'mqtt.deny.client_ids = ["{DEVICE.client_id}"]'
        for host in hosts:
            host.edit(r"^\[\[listeners\]\].*$", rf"\g<0>\n{setting}")
        await hosts[0].command("reload", "--all")
    # mosquitto would close the connection of a disabled account, unlike EMQX. So only the other brokers learn of it, and get all logins.
    await run("mosquitto_passwd", "-c", "-b", f"{bed.folder}/passwords", "device", "another")
    await bed.mosquitto(*BROKERS[1:], settings=("password_file $folder/passwords",))
    for host in hosts:
        await eventually(lambda: host.command("pools"), lambda table: table.count(" up ") == len(BROKERS))
    await hosts[0].command("drain", BROKERS[0])
    await hosts[0].command("kick", DEVICE.client_id)
    await asyncio.sleep((HOLD_S if has_holds else 0) + SLACK_S)

    assert events[0] == "accepted" and set(events[1:]) == {"refused"}
    assert wills == ([] if has_holds and not refuses_client_id else [DEVICE.will])
    for host in hosts:
        host.instance.token_file = bed.folder / "admin.token"
    assert await ended_holds([host.instance for host in hosts], "published" if refuses_client_id else "refused") == int(has_holds)
