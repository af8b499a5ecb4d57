"""Closes the connections of real client libraries in each planned way, and fails if one does not come back by itself.

Each kind of close is played without holds, which is the default, and with them.
"""

import argparse
import contextlib
import itertools
import os
import sys
from dataclasses import dataclass
from pathlib import Path

from .closes import CLOSES, PLAIN, prepared_for
from .firewall import UNBOUND_SOURCE
from .ledger import Attempt
from .mqtt import Version
from .process import SETUP_TIMEOUT_S, Process, SetupError, until
from .runs import add_holds_option, add_jobs_option, holds_to_play, run_all
from .script import Layout
from .site import Site
from .stream import Transport
from .tidegate import Tidegate

PROGRAMS = Path(__file__).parent / "programs"
HOLD_S = 10
# gmqtt pauses for 6 s between two attempts.
BACK_WITHIN_S = 30.0


@dataclass(frozen=True)
class Round:
    close: str
    has_holds: bool

    def __str__(self) -> str:
        return f"{self.close}{' with holds' if self.has_holds else ''}"


def commands() -> dict[str, list[str]]:
    """Returns the program of each library. `scripts/testbed.sh libraries` has built and installed what they need."""
    folder = os.environ["LIBRARIES"]
    return {
        "libmosquitto": [f"{folder}/with_libmosquitto"],
        "paho-c": [f"{folder}/with_paho"],
        "paho-python": [sys.executable, f"{PROGRAMS}/with_paho.py"],
        "mqtt.js": ["node", f"{PROGRAMS}/with_mqtt.js"],
        "gmqtt": [sys.executable, f"{PROGRAMS}/with_gmqtt.py"],
    }


async def play(round_: Round, folder: Path) -> bool:
    close = round_.close
    layout = Layout(1, (1, 1), has_spare=True, is_cluster=True, hold_s=HOLD_S if round_.has_holds else 0)
    site = Site(0, Tidegate, prepared_for(close, layout), folder)
    tier, transports = site.tier, {}
    async with site.running(), contextlib.AsyncExitStack() as processes:
        async with CLOSES[close](tier, f"{UNBOUND_SOURCE}/32"):
            for (library, command), version, transport in itertools.product(
                commands().items(), (Version.V3_1_1, Version.V5), (Transport.TCP, Transport.TLS)
            ):
                client_id = f"{library}-{version.value}-{transport.name}"
                transports[client_id] = transport
                arguments = [client_id, tier.hosts[0], str(transport.value), str(version.value)]
                arguments += [str(tier.certificate)] if transport.has_tls else []
                processes.callback(Process(folder / f"{client_id}.log", *command, *arguments).kill)
            if silent := await _silent(site, list(transports), 2 * SETUP_TIMEOUT_S):
                raise SetupError(f"no echo before the close: {', '.join(silent)}")
            before = len(site.brokers[0].connects())
        # The libraries know one address, so they wait for its next process.
        if not tier.running:
            await tier.start(0)

        def not_reconnected() -> list[str]:
            again = site.brokers[0].connects()[before:]
            return [each for each, transport in transports.items() if each not in again and (close != "upgrade" or transport.has_tls)]

        await until(lambda: not not_reconnected(), BACK_WITHIN_S, interval_s=0.5)
        stayed, silent = not_reconnected(), await _silent(site, list(transports), 5.0)
        returned = len(set(site.brokers[0].connects()[before:]))
        # Paho C answers a close with a DISCONNECT. For the other libraries, that can only be the end of a hold.
        cancelled = {each for each in site.brokers[0].disconnects() if each in transports and not each.startswith("paho-c")}
    # `level` leaves a broker its share, which may be one connection.
    untested = [each for each in stayed if each not in silent][1 if close == "level" else 0 :]
    # libmosquitto gives up when a ban ends its TLS handshake, behind HAProxy as well.
    refused = [each for each in silent if close == "ban" and "ended: A TLS error" in (folder / f"{each}.log").read_text()]
    absent = [each for each in silent if each not in refused]
    problems = [f"{label}: {', '.join(ids)}" for label, ids in (("NOT BACK", absent), ("NOT CLOSED", untested)) if ids]
    # The only instance holds nothing when it stops.
    if bool(cancelled) != (round_.has_holds and close not in (*PLAIN, "drain")):
        problems.append(f"{len(cancelled)} WILLS CANCELLED")
    if refused:
        print(f"{round_}: gave up after a handshake within the ban, as behind any proxy: {', '.join(refused)}")
    print(f"{round_}: {returned} of {len(transports)} reconnected, {len(transports) - len(silent)} answer: {'; '.join(problems) or 'ok'}")
    return not problems


async def _silent(site: Site[Tidegate], client_ids: list[str], seconds: float) -> list[str]:
    """Sends messages to the clients until each has sent one back. Returns those that have not in time."""
    sent_before = len(site.ledger.deliveries)

    def silent() -> list[str]:
        answered = {delivery.attempt.client_id for delivery in site.ledger.deliveries[sent_before:] if delivery.has_arrived}
        return [client_id for client_id in client_ids if client_id not in answered]

    def have_all_answered() -> bool:
        for client_id in silent():
            site.backend.send_message(Attempt(0, client_id, instance=0, broker=0))
        return not silent()

    await until(have_all_answered, seconds, interval_s=0.25)
    return silent()


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh libraries", description=__doc__)
    parser.add_argument("kinds", nargs="*", help=f"of {', '.join(CLOSES)} (default: all)")
    add_holds_option(parser)
    add_jobs_option(parser)
    options = parser.parse_args()
    if unknown := set(options.kinds) - set(CLOSES):
        parser.error(f"no such kind of close: {', '.join(unknown)}")
    rounds = [Round(close, has_holds) for close in options.kinds or CLOSES for has_holds in holds_to_play(options)]
    return run_all(play, rounds, options.jobs, timeout_s=240)


if __name__ == "__main__":
    sys.exit(main())
