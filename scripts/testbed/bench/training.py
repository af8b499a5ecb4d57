"""Exercises a binary that counts its branches, for the profile-guided build of scripts/release.sh.

The loads differ from the rows of the benchmark in their sizes, numbers, rates and logins. A build that had learned the measured rows by heart
would look better in them than it is.
"""

import asyncio
import contextlib
import os
import sys
import tempfile
import time
from pathlib import Path

from ..experiments import load_site
from ..process import SetupError
from . import files
from .contenders import end_in_order
from .lineup import Entry, Lineup
from .loads import Slice

SECONDS = 1.0

# The verb of the load generator, the listener, and further arguments.
LOADS: list[tuple[str, str, dict[str, object]]] = [
    ("connects", "plain", {"connections": 1}),
    ("connects", "plain", {"connections": 11}),
    ("connects", "plain", {"rate": 330}),
    ("connects", "p256", {"connections": 1}),
    ("connects", "p256", {"connections": 7}),
    ("connects", "p256", {"connections": 5, "tls": "resumed"}),
    ("connects", "p256", {"connections": 3, "tls": "hybrid"}),
    ("connects", "rsa", {"connections": 2}),
    ("connects", "mutual", {"connections": 3}),
    ("connects", "ws", {"connections": 2}),
    ("connects", "wss", {"connections": 5}),
    ("qos1", "plain", {"connections": 37, "payload": 40}),
    ("qos1", "plain", {"connections": 3, "payload": 1500}),
    ("qos1", "p256", {"connections": 61, "payload": 90}),
    ("qos1", "p256", {"connections": 13, "payload": 3000, "rate": 2500}),
    ("qos1", "ws", {"connections": 7, "payload": 700}),
    ("qos1", "wss", {"connections": 23, "payload": 110}),
    # The brokers only find the id of these clients, which chooses what they do, in a bare login.
    ("bulk", "plain", {"connections": 2, "direction": "firmware", "read": 50_000, "logins": "bare"}),
    ("bulk", "p256", {"connections": 3, "direction": "down", "read": 5000, "logins": "bare"}),
    ("bulk", "p256", {"connections": 2, "direction": "up", "logins": "bare"}),
    ("downloads", "p256", {"connections": 13, "rate": 900_000, "read": 7000, "logins": "bare"}),
]

# A tier with few clients that change often, so that its members claim gaps all the time.
TIER = load_site.Setup("tidegate", instances=8, endpoints=24, connections=400, pool="join_rate = 0", health_ms=1500)
TIER_CONNECTS_PER_S = 500
TIER_SECONDS = 5


def train_workers(folder: Path) -> None:
    entry = Entry("tidegate", listeners="websocket", buffer="", reserved_for="", accepts_singly=False)
    with contextlib.ExitStack() as stack:
        lineup = Lineup(stack, folder, [entry])
        turn = Slice(lineup, lineup.contenders[entry], SECONDS)
        for verb, listener, arguments in LOADS:
            identity = {"identity": folder / "device.pem"} if listener == "mutual" else {}
            answer = turn.request(verb, listener, **{"logins": "mixed"} | identity | arguments)
            if not answer["units"]:
                raise SetupError(f"nothing came through: {verb} on {listener}")
        # An idle instance has paths of its own.
        time.sleep(3)


async def train_tier() -> None:
    async with load_site.running(TIER) as site:
        site.clients.open(TIER.connections, TIER_CONNECTS_PER_S)
        site.clients.churn(TIER_CONNECTS_PER_S, TIER_SECONDS)
        for instance in site.instances:
            end_in_order(instance.process)


def main() -> None:
    if "LLVM_PROFILE_FILE" not in os.environ:
        sys.exit("LLVM_PROFILE_FILE has to name the files for the counts; scripts/release.sh sets it")
    with tempfile.TemporaryDirectory(prefix="tidegate-training-") as name:
        folder = Path(name)
        files.make_secrets(folder)
        try:
            train_workers(folder)
            asyncio.run(train_tier())
        except SetupError as error:
            sys.exit(f"the training has failed: {error}")


if __name__ == "__main__":
    main()
