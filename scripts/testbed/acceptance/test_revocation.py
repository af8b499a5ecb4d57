"""A long revocation list throws its devices out of a tier, and harms no other device."""

import asyncio
import contextlib
import itertools
import signal
import time

import pytest

from ..connection import Connection
from ..mqtt import Connect, Message
from ..stream import Target
from .bed import TIER, A, B, C, eventually, start, throughout, until_up

CONFIG = f"""
instance.workers = 2
instance.handover = "$name.sock"
log.access = "errors"
[[listeners]]
name = "devices"
bind = "$host:8883"
tls = {{ cert = "listener.pem", key = "listener.key", client_ca = "ca.pem", crl = "ca.crl" }}
[pools.emqx]
endpoints = ["{A}:1883", "{B}:1883", "{C}:1883"]
"""
ENTRIES, REVOKED = 100_000, 30


class Device:
    """Sends messages to itself, and tries the next instance a second after each failure."""

    def __init__(self, number, ca, certificate, key):
        self.name, self.serial = f"meter-{number}", certificate.stem
        self.logins = self.sent = self.received = 0
        self.connection = None
        self._tls = ca.client()
        self._tls.load_cert_chain(certificate, key)
        self.task = asyncio.create_task(self._run(number))

    async def _run(self, number):
        fields = Connect(self.name, keep_alive_s=60, will=Message(f"status/{self.name}", b"offline"))
        for attempt in itertools.count(number):
            with contextlib.suppress(OSError):
                self.connection = await Connection.open(await Target(TIER[attempt % len(TIER)], 8883, self._tls).open(), fields)
                self.logins += 1
                with contextlib.closing(self.connection):
                    self.connection.subscribe(self.name, 0)
                    async for _ in self.connection.messages():
                        self.received += 1
                self.connection = None
            await asyncio.sleep(1)


async def talk(devices):
    while True:
        for first in range(0, len(devices), 100):
            for device in devices[first : first + 100]:
                device.sent += 1
                device.connection.publish(Message(device.name, b"reading"))
            await asyncio.sleep(0.1)


def connected(devices):
    return sum(device.connection is not None for device in devices)


@pytest.mark.long
@pytest.mark.timed
async def test_revoked_devices_are_out_within_ten_seconds_and_stay_out(bed, ca, quick):
    def install(text):
        bed.write("new.crl", text).rename(ca.revocation_list)

    async def install_and_wait(text, line):
        """Returns when each instance has logged the line again."""
        before = [lb.process.output().count(line) for lb in tier]
        install(text)
        for lb, count in zip(tier, before, strict=True):
            await eventually(lambda: lb.process.output().count(line) > count)

    certificates = await ca.issue_many("meter-7", 300 if quick else 3000)
    serials = [file.stem for file in certificates[:REVOKED]] + [f"1{number:031X}" for number in range(ENTRIES - REVOKED)]
    revoking = await ca.list_of(serials)
    install(await ca.list_of([]))
    await bed.mosquittos(A, B, C)
    tier = await bed.tier(CONFIG)
    for lb in tier:
        await until_up(lb, 3)
    devices = []
    for number, certificate in enumerate(certificates):
        devices.append(Device(number, ca, certificate, bed.folder / "meter-7.key"))
        bed.cleanup.callback(devices[-1].task.cancel)
        if len(devices) % 50 == 0:
            await eventually(lambda: connected(devices) == len(devices))
    stolen, others = devices[:REVOKED], devices[REVOKED:]
    talking = asyncio.create_task(talk(others))

    harmless = [
        ("an expired list", await ca.list_of(serials, years=(2020, 2021)), f"revoked={ENTRIES}"),
        ("a cut list", revoking[: len(revoking) // 2], "a changed file cannot be used"),
        ("a list without entries", await ca.list_of([]), "revoked=0"),
        ("an empty file", "", "a changed file cannot be used"),
    ]
    for what, text, line in harmless:
        await install_and_wait(text, line)
        await throughout(2, lambda: connected(devices) == len(devices))
        print(f"{what}: {connected(devices)} connected")

    begin = time.monotonic()
    await install_and_wait(revoking, f"revoked={ENTRIES}")
    await eventually(lambda: connected(stolen) == 0, within_s=10)
    took_s = time.monotonic() - begin
    logins = sum(device.logins for device in stolen)
    print(f"{REVOKED} of {len(devices)} devices are out after {took_s:.1f} s; {logins - REVOKED} got in elsewhere until then")
    assert took_s < 10

    for lb in tier:
        await start(lb)
    await throughout(3, lambda: connected(stolen) == 0)
    talking.cancel()
    await eventually(lambda: sum(device.sent - device.received for device in others), lambda lost: lost == 0)
    assert connected(others) == sum(device.logins for device in others) == len(others)
    print(f"after the upgrades: no other device was closed, and all {sum(device.sent for device in others)} messages arrived")

    for lb in tier:
        for process in lb.processes:
            process.send_signal(signal.SIGTERM)
        for process in lb.processes:
            await process.ended()
        await start(lb)
        await eventually(lambda: connected(others) == len(others))
    await throughout(3, lambda: connected(stolen) == 0)
    assert sum(device.logins for device in stolen) == logins
    print(f"after the restarts: {connected(others)} others are connected, and no revoked device has got in again")
