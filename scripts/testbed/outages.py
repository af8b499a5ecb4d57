"""Checks the simulation's model of HAProxy against the real one.

src/simulation/outages/predictions.rs writes outages.jsonl. Each line has a health check, faults of the brokers' two ports, and the fate
of each client by the model: `+` is served, `-` is lost, and `?` may be either. Times are in milliseconds.
"""

import argparse
import asyncio
import contextlib
import json
import sys
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from . import firewall, runs
from .process import SetupError, bound_to_parent

FRONT = "127.0.0.2"
PORTS = {"mqtt": 1883, "api": 18083}
# HAProxy does not look into the bytes.
CONNECT, CONNACK = b"\x10\x00", b"\x20\x00"
# The model's tolerance, in predictions.rs.
LATE_MAX_S = 0.15
# "open", "refused", "silent", "wrong", or {"slow": MILLISECONDS}.
PortState = str | dict[str, int]
Prediction = dict[str, Any]


@dataclass
class Broker:
    """Plays the states `slow` and `wrong`. The firewall plays the others."""

    host: str
    states: dict[str, PortState]

    async def start(self, stack: contextlib.AsyncExitStack) -> None:
        for port, serve in (("mqtt", self._serve_mqtt), ("api", self._serve_api)):
            server = await asyncio.start_server(_closing(serve), self.host, PORTS[port])
            stack.callback(server.close)

    async def _serve_mqtt(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if (state := self.states["mqtt"]) != "wrong":
            await reader.readexactly(len(CONNECT))
            await _be_slow(state)
            writer.write(CONNACK)
            await reader.read()

    async def _serve_api(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        state = self.states["api"]
        await reader.readuntil(b"\r\n\r\n")
        await _be_slow(state)
        writer.write(b"HTTP/1.1 %d X\r\ncontent-length: 0\r\n\r\n" % (500 if state == "wrong" else 200))


Handler = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


def _closing(serve: Handler) -> Handler:
    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        # Python 3.11 logs a handler that ends by its cancellation as an error.
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            await serve(reader, writer)

    return handler


async def _be_slow(state: PortState) -> None:
    if isinstance(state, dict):
        await asyncio.sleep(state["slow"] / 1000)


def configuration(check: dict[str, Any], brokers: list[Broker]) -> str:
    options = " ".join(f"{name} {check[name]}" for name in ("inter", "fastinter", "rise", "fall") if check[name])
    lines = ["global", "nbthread 1", "maxconn 1000", "listen mqtt", "mode tcp", f"bind {FRONT}:{PORTS['mqtt']}", "balance leastconn"]
    lines += ["timeout connect 2s", "timeout client 1h", "timeout server 1h", "retries 3", "option redispatch 1"]
    if check["is_http"]:
        lines.append("option httpchk GET /status")
        options += f" port {PORTS['api']}"
    lines += [f"server broker-{index} {broker.host}:{PORTS['mqtt']} check {options}" for index, broker in enumerate(brokers)]
    return "\n".join([*lines, ""])


class Play:
    def __init__(self, prediction: Prediction) -> None:
        self.prediction = prediction
        self.brokers = [Broker(f"127.0.1.{index + 1}", dict.fromkeys(PORTS, "open")) for index in range(prediction["brokers"])]
        self.start = time.monotonic()
        self.late_s = 0.0

    async def faults(self) -> None:
        faults = self.prediction["faults"]
        table = await firewall.add()
        for at in sorted({moment for fault in faults for moment in fault["during"].values()}):
            await self._sleep_until(at)
            current = [fault for fault in faults if fault["during"]["start"] <= at < fault["during"]["end"]]
            for broker in self.brokers:
                broker.states = dict.fromkeys(PORTS, "open")
            for fault in current:
                for broker in self.brokers[fault["brokers"]["start"] : fault["brokers"]["end"]]:
                    broker.states = {port: fault[port] for port in PORTS}
            await firewall.replace(table, *self._rules())
            self._record_delay(at)

    def _rules(self) -> list[str]:
        actions = {"refused": "reject with tcp reset", "silent": "drop"}
        return [
            f"ip daddr {broker.host} tcp dport {PORTS[port]} tcp flags == syn {actions[state]}"
            for broker in self.brokers
            for port, state in broker.states.items()
            if isinstance(state, str) and state in actions
        ]

    async def is_served(self, number: int) -> bool:
        at = self.prediction["first_client"] + number * self.prediction["pace"]
        await self._sleep_until(at)
        reader, writer = await asyncio.open_connection(FRONT, PORTS["mqtt"])
        self._record_delay(at)
        with contextlib.closing(writer), contextlib.suppress(OSError):
            writer.write(CONNECT)
            # Every other client closes at once, as a sensor does. It can still read the answer.
            if number % 2:
                writer.write_eof()
            return await reader.read(len(CONNACK)) == CONNACK
        return False

    async def _sleep_until(self, at: int) -> None:
        await asyncio.sleep(self.start + at / 1000 - time.monotonic())

    def _record_delay(self, at: int) -> None:
        self.late_s = max(self.late_s, time.monotonic() - self.start - at / 1000)


async def compare(prediction: Prediction, folder: Path) -> bool:
    play, fates = Play(prediction), prediction["fates"]
    # From Linux 6.5 on, the first SYNs are repeated each second. The model has the doubling of older kernels.
    if runs.has_own_namespace() and (linear := Path("/proc/sys/net/ipv4/tcp_syn_linear_timeouts")).exists():
        linear.write_text("0")
    (config := folder / "haproxy.cfg").write_text(configuration(prediction["check"], play.brokers))
    async with contextlib.AsyncExitStack() as stack:
        for broker in play.brokers:
            await broker.start(stack)
        log = stack.enter_context((folder / "haproxy.log").open("w"))
        haproxy = await asyncio.create_subprocess_exec(*bound_to_parent("haproxy", "-db", "-f", str(config)), stdout=log, stderr=log)
        stack.push_async_callback(haproxy.wait)
        stack.callback(haproxy.kill)
        # HAProxy spreads its first checks over an interval. Until then, one failed check takes a broker down.
        play.start = time.monotonic() + prediction["check"]["inter"] / 1000
        _, *served = await asyncio.gather(play.faults(), *map(play.is_served, range(len(fates))))
    seen = "".join("+" if one else "-" for one in served)
    wrong = sum(fate not in ("?", one) for fate, one in zip(fates, seen, strict=True))
    counts = ", ".join(f"{fates.count(sign)} {word}" for sign, word in zip("+-?", ("served", "lost", "either"), strict=True))
    print(f"seed {prediction['seed']}: the model has {counts}; HAProxy serves {sum(served)}, and differs for {wrong}")
    if wrong:
        print(f"model   {fates}\nHAProxy {seen}")
        if play.late_s > LATE_MAX_S:
            raise SetupError(f"this machine was {play.late_s * 1000:.0f} ms late for a fault or a client")
    return not wrong


def main() -> int:
    predictions = {one["seed"]: one for one in map(json.loads, Path(__file__).with_suffix(".jsonl").read_text().splitlines())}
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh outages", description=__doc__.splitlines()[0])
    parser.add_argument("seeds", nargs="*", type=int, metavar="SEED", help="default: all in outages.jsonl")
    runs.add_jobs_option(parser, per_core=4)
    options = parser.parse_args()
    if unknown := set(options.seeds) - set(predictions):
        parser.error(f"outages.jsonl has no seed {min(unknown)}")
    return runs.run_all(lambda seed, folder: compare(predictions[seed], folder), options.seeds or list(predictions), options.jobs, 400)


if __name__ == "__main__":
    sys.exit(main())
