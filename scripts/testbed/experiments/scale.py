"""Empties a broker, levels, and stops an instance in a large tier whose clients have wills and come back after one to two seconds.

The brokers do not take sessions over, so they show when a will would follow its client. A broker cluster would publish such a will at the
takeover. Fails if that happens, or if a member is taken for dead.

It plays this twice. By default each close has to publish its will, and with holds each step has to cancel some.
"""

import argparse
import asyncio
import signal
import sys
import time
from collections.abc import Awaitable, Callable

from ..process import SetupError, until
from ..runs import add_holds_option, holds_to_play
from .load_site import LoadSite, Setup, running

BROKERS = 12
CONNECTS_PER_S = 4000
STEP_TIMEOUT_S = 300
QUIET_S = 3


def dropped_datagrams() -> int:
    """Returns those that found a full socket buffer in this network namespace."""
    with open("/proc/net/snmp") as file:
        names, values = (line.split() for line in file if line.startswith("Udp:"))
    return int(values[names.index("RcvbufErrors")])


class Meter:
    def __init__(self, site: LoadSite, clients: int) -> None:
        self._site, self._clients = site, clients
        self._lost = 0

    async def play(self, name: str, action: Callable[[], Awaitable[object]]) -> bool:
        """Prints a row. Returns whether no member was lost, no will followed its client, and wills were held only with holds."""
        began, dropped = time.monotonic(), dropped_datagrams()
        await action()
        events = await self._events_until_quiet()
        returns = {client: at for client, _, at, kind in events if kind == "connect"}
        ends = [(returns.get(client, 0), connected, at, kind) for client, connected, at, kind in events if kind != "connect"]
        overtaken = [kind for returned, connected, at, kind in ends if connected < returned < at]
        wills, late = sum(kind == "will" for *_, kind in ends), overtaken.count("will")
        logs = (self._site.tier.log(index).read_text() for index in range(len(self._site.tier.hosts)))
        lost = sum(log.count("instance lost") for log in logs) - self._lost
        self._lost += lost
        figures = (round(time.monotonic() - began - QUIET_S), len(ends), wills, len(overtaken), late, lost, dropped_datagrams() - dropped)
        print(f"| {name} | {' | '.join(map(str, figures))} |")
        are_wills_right = wills < len(ends) if ends and self._site.tier.setup.has_holds else wills == len(ends)
        return late == 0 and lost == 0 and are_wills_right

    async def _events_until_quiet(self) -> list[tuple[str, int, int, str]]:
        events, deadline, last_at = [], time.monotonic() + STEP_TIMEOUT_S, time.monotonic()
        while time.monotonic() < last_at + QUIET_S or not self._is_whole():
            if time.monotonic() > deadline:
                raise SetupError(f"{self._site.clients.connected()} clients, and {sum(self._site.counts())} on the brokers")
            await asyncio.sleep(0.5)
            if new := self._site.will_events():
                events += new
                last_at = time.monotonic()
        return sorted(events, key=lambda event: event[2])

    def _is_whole(self) -> bool:
        return self._site.clients.connected() == sum(self._site.counts()) == self._clients


async def measure(instances: int, clients: int, has_holds: bool) -> bool:
    async with running(Setup("tidegate", instances, BROKERS, clients, health_ms=2000, has_holds=has_holds)) as site:
        tier, meter = site.tier, Meter(site, clients)

        async def connect() -> None:
            site.clients.open(clients, CONNECTS_PER_S)

        async def level() -> None:
            await tier.set_drained(0, False)
            await tier.level()

        async def stop() -> None:
            site.clients.targets(site.addresses(range(instances - 1)))
            process = tier.processes[instances - 1][-1]
            process.send_signal(signal.SIGTERM)
            if not await until(lambda: process.exit_code is not None, STEP_TIMEOUT_S):
                raise SetupError("the instance does not stop")

        site.clients.all("wills")
        site.clients.all("reconnect 1000 2000")
        print(f"\n{clients} clients on {instances} instances, {BROKERS} brokers, {'with' if has_holds else 'without'} holds\n")
        print("| | s | closed | wills | back before the close | will after the return | members lost | datagrams dropped |")
        print("|---" * 8 + "|")
        steps = (("all connect", connect), ("empty", lambda: tier.empty(0)), ("level", level), ("SIGTERM", stop))
        return all([await meter.play(name, action) for name, action in steps])


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh scale", description=__doc__)
    parser.add_argument("--instances", type=int, default=12, help="default: 12")
    parser.add_argument("--clients", type=int, default=96000, help="default: 96000; at most 9000 for each instance that stays")
    add_holds_option(parser)
    options = parser.parse_args()
    results = [asyncio.run(measure(options.instances, options.clients, has_holds)) for has_holds in holds_to_play(options)]
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
