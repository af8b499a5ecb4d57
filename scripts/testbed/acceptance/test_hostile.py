"""Clients that send invalid data are closed, are counted by reason, and leave no memory behind."""

import asyncio
import os

import pytest

from .. import mqtt
from ..mqtt import Connect, Message, Version
from ..process import run
from ..rude import client_hello, provoke
from ..stream import Target
from .bed import LB, A, eventually, until_up

PREFACE_TIMEOUT_S = 2
CONFIG = """
[[listeners]]
name = "mqtt"
bind = "$host:1883"
preface_timeout = "2s"
[pools.brokers]
endpoints = ["127.0.0.21:1883"]
health = { probe = "tcp", interval = "1s", timeout = "500ms" }
"""


def attacks():
    """Returns, by name: the data of each client, and the reason for which they are closed."""
    connect, old = mqtt.connect(Connect("rude", Version.V5)), mqtt.connect(Connect("rude"))
    # Not the first byte of a CONNECT (0x1.) or of a TLS record (0x16), which have other reasons.
    garbage = [bytes([0x20 | os.urandom(1)[0]]) + os.urandom(63) for _ in range(50)]
    huge = (b"\x10\x80\xc2\xd7\x2f" + connect[2:13] + b"\xff\xff").ljust(100_000_000, b"x")
    return {
        "random bytes": (garbage, "not_mqtt"),
        "a PUBLISH first": ([mqtt.publish(Version.V3_1_1, Message("a", b"hi"), 0)] * 50, "not_mqtt"),
        "half a CONNECT": ([connect[: len(connect) // 2]] * 50, "preface_timeout"),
        "a CONNECT of 100 MB": ([huge] * 10, "preface_too_large"),
        "a TLS hello": ([client_hello()] * 50, "tls_on_plain_port"),
        "nothing": ([b""] * 50, "preface_timeout"),
        "a client id that exceeds its packet": ([old.replace(b"\x04rude", b"\x05rude")] * 50, "malformed_connect"),
        "protocol level 9": ([connect.replace(b"MQTT\x05", b"MQTT\x09")] * 50, "unsupported_version"),
    }


async def attack(payloads):
    return await asyncio.gather(*(provoke(Target(LB), data) for data in payloads))


@pytest.mark.timed
async def test_invalid_clients_are_closed_counted_and_forgotten(bed, quick):
    await bed.mosquitto(A)
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 1)
    kinds = attacks()

    for name, (payloads, reason) in kinds.items():
        before = await lb.metric("connections_closed_total", listener="mqtt", reason=reason)
        replies = await attack(payloads)
        print(f"{name}: answered with", {reply.data.hex() or "nothing" for reply in replies})
        assert max(reply.closed_after_s for reply in replies) < PREFACE_TIMEOUT_S + 2
        await eventually(lambda: lb.metric("connections_closed_total", reason=reason), lambda count: count == before + len(payloads))

    # The first attacks have allocated the memory that stays in use.
    before_kib = lb.process.status("VmRSS")
    for _ in range(3 if quick else 10):
        await asyncio.gather(*(attack(payloads) for payloads, _ in kinds.values()))
    assert lb.process.status("VmRSS") <= before_kib + 4096

    accepted = await lb.metric("connections_accepted_total")
    await eventually(lambda: lb.metric("connections_closed_total"), lambda closed: closed == accepted)
    await run("mosquitto_pub", "-h", LB, "-t", "t", "-m", "x")
