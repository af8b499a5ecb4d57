"""Drives the client program of a library. All programs have the same protocol, on their standard input and output.

A program first prints the version of its library. Then it answers each request with one line: `served`, or `STAGE: ERROR`. The stage is
`settings`, `handshake` or `dialogue`. A request is one line of NAME=VALUE, separated by tabs. Lists have commas, and codes are decimal.

    port, connections           it connects this many times to 127.0.0.1, one after the other
    dialogue                    a file of steps, each with a length of two bytes: bytes to send, bytes to expect, and so on in turn
    ca                          a PEM file. The server's certificate is always verified
    cert, key                   PEM files
    version_min, version_max    codes
    suites, groups, hashes      names; suite_codes, group_codes and hash_codes have the same as codes
    fragment, sni, alpn, resume, sslv2_hello    as in settings.py

The programs know nothing of MQTT, which is in the dialogue.
"""

import asyncio
import random
import subprocess
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Self

from .. import mqtt
from ..process import SetupError, bound_to_parent
from .libraries import Library
from .pki import Key, Pki
from .settings import GROUPS, HASHES, SUITES, Settings
from .tap import Address, Recording, Tap

# Far more than all connections of a request take on a busy machine.
PATIENCE_S = 10
# The second one needs two records of the largest size.
MESSAGE_BYTES = (20, 20_000)


@dataclass(frozen=True)
class Visit:
    """All connections of one request."""

    # None if each of them was served.
    error: str | None
    recordings: list[Recording]


class Program:
    """Serves one request at a time."""

    def __init__(self, library: Library, pki: Pki, folder: Path) -> None:
        self.library, self.version = library, ""
        self._pki, self._tap = pki, Tap()
        self._dialogue = folder / f"{library.program}.dialogue"
        self._children: dict[tuple[str, ...], asyncio.subprocess.Process] = {}

    async def __aenter__(self) -> Self:
        self._dialogue.write_bytes(_dialogue(self.library.program))
        await self._tap.start()
        return self

    async def __aexit__(self, *_: object) -> None:
        for child in self._children.values():
            if child.returncode is None:
                child.kill()
            await child.wait()

    async def visit(self, settings: Settings, key: Key, route: Sequence[Address]) -> Visit:
        """Connects to each server of the route in turn, until a connection fails."""
        child = await self._child(settings)
        assert child.stdin and child.stdout
        self._tap.begin(route)
        words = {"port": self._tap.port, "connections": len(route), "dialogue": self._dialogue, "ca": self._pki.server_root(key)}
        child.stdin.write("\t".join(f"{name}={value}" for name, value in (words | self._words(settings)).items()).encode() + b"\n")
        try:
            answer = (await asyncio.wait_for(child.stdout.readline(), PATIENCE_S)).decode(errors="replace").strip()
        except TimeoutError:
            # The program answers when it has lost its connection.
            await self._tap.end(0)
            answer = (await child.stdout.readline()).decode(errors="replace").partition(":")[0] + ": no answer"
        if not answer:
            raise SetupError(f"the program of {self.library.name} has ended")
        await self._tap.end(PATIENCE_S)
        return Visit(None if answer == "served" else answer, self._tap.recordings)

    async def _child(self, settings: Settings) -> asyncio.subprocess.Process:
        command = self.library.command(settings)
        if command not in self._children:
            child = await asyncio.create_subprocess_exec(*bound_to_parent(*command), stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            assert child.stdout
            self._children[command] = child
            self.version = (await child.stdout.readline()).decode().strip()
        return self._children[command]

    def _words(self, settings: Settings) -> dict[str, object]:
        words: dict[str, object] = {name: getattr(settings, name) for name in ("fragment", "sni", "resume", "sslv2_hello")}
        if settings.versions:
            words |= {"version_min": int(settings.versions[0]), "version_max": int(settings.versions[1])}
        if settings.alpn:
            words["alpn"] = ",".join(settings.alpn)
        if settings.certificate:
            words |= {"cert": self._pki.certificate(settings.certificate), "key": self._pki.key(settings.certificate)}
        for name, code_name, codes in (
            ("suites", "suite_codes", SUITES),
            ("groups", "group_codes", GROUPS),
            ("hashes", "hash_codes", HASHES),
        ):
            if (items := getattr(settings, name)) is not None:
                words |= {name: ",".join(items), code_name: ",".join(str(codes[item]) for item in items)}
        return {name: value for name, value in words.items() if value is not None}


def _dialogue(client_id: str) -> bytes:
    """The device connects, subscribes, gets its own messages back, and disconnects."""
    version, topic = mqtt.Version.V3_1_1, f"echo/{client_id}"
    steps = [mqtt.connect(mqtt.Connect(client_id, version)), mqtt.connack(version)]
    steps += [mqtt.subscribe(version, topic, qos=0, packet_id=1), mqtt.suback(version, packet_id=1)]
    for size in MESSAGE_BYTES:
        steps += [mqtt.publish(version, mqtt.Message(topic, random.randbytes(size), qos=0), packet_id=0)] * 2
    steps.append(bytes([mqtt.PacketType.DISCONNECT << 4, 0]))
    return b"".join(len(step).to_bytes(2) + step for step in steps)
