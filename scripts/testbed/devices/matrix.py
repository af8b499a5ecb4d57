"""Runs combinations against all servers, and finds out what became of each."""

import asyncio
import enum
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ..process import SetupError
from .combination import Combination
from .hello import Choice, Lack
from .libraries import Library
from .pki import Key, Pki, server
from .program import Program, Visit
from .servers import HOSTS, Servers, Setup

LEGACY_RULE = "tls.legacy_pool"


class Fate(enum.StrEnum):
    TERMINATED = "terminated"
    PASSED_ON = "passed on"
    # One of its connections has failed, whichever side ended it.
    REFUSED = "refused"


@dataclass(frozen=True)
class Outcome:
    fate: Fate
    # Of the last connection.
    choice: Choice | None
    # These two are empty if the device was served.
    device_error: str = ""
    logged_reason: str = ""

    @property
    def has_resumed(self) -> bool:
        return self.fate != Fate.REFUSED and self.choice is not None and self.choice.is_resumed

    @property
    def is_retried(self) -> bool:
        return self.choice is not None and self.choice.is_retried


@dataclass(frozen=True)
class Result:
    combination: Combination
    library_version: str
    # Of the server's certificates.
    chain_bytes: int
    # False if the library rejects its own settings.
    has_sent_hello: bool
    # None for a modern device.
    lack: Lack | None
    # The broker's port is only tried if tidegate with legacy_pool has refused the device.
    outcomes: dict[Setup, Outcome]

    def is_served(self, setup: Setup) -> bool:
        return setup in self.outcomes and self.outcomes[setup].fate != Fate.REFUSED


async def play(combinations: Sequence[Combination], folder: Path) -> list[Result]:
    """The libraries run at the same time, so that one that waits holds up no other."""
    pki = Pki(folder)
    await pki.create_devices()
    for key in Key:
        await pki.create_servers(key)
    servers = Servers([combination.listener for combination in combinations], pki, folder)

    async def play_library(library: Library) -> list[Result]:
        own = [combination for combination in combinations if combination.library is library]
        async with Program(library, pki, folder) as program:
            visits = [await _visit_all(program, servers, combination) for combination in own]
        return [await _result(combination, each, program.version, servers, pki) for combination, each in zip(own, visits, strict=True)]

    async with servers.running(), asyncio.TaskGroup() as tasks:
        runs = [tasks.create_task(play_library(library)) for library in {combination.library for combination in combinations}]
    return sorted((result for run in runs for result in run.result()), key=lambda result: result.combination.seed)


def check_reference(results: Sequence[Result]) -> None:
    """Raises SetupError if HAProxy has refused a library with its defaults. With a broken program, no rule would ever apply."""
    for result in results:
        if result.combination.has_defaults and not result.is_served(Setup.HAPROXY):
            error = result.outcomes[Setup.HAPROXY].device_error
            raise SetupError(f"HAProxy does not serve seed {result.combination.seed} ({result.combination}): {error}")


async def _visit_all(program: Program, servers: Servers, combination: Combination) -> dict[Setup, Visit]:
    settings, listener = combination.settings, combination.listener
    before = [servers.address(Setup.FORMER, listener)] if combination.comes_from_haproxy else []
    # A device that HAProxy refuses would never get to the other servers.
    if before and (await program.visit(settings, listener.key, before)).error:
        before = []
    visits: dict[Setup, Visit] = {}
    for setup in (*servers.balancers, Setup.BROKER):
        if setup != Setup.BROKER or visits[Setup.LEGACY].error:
            visits[setup] = await program.visit(settings, listener.key, before + [servers.address(setup, listener)] * 2)
    return visits


async def _result(combination: Combination, visits: dict[Setup, Visit], version: str, servers: Servers, pki: Pki) -> Result:
    listener, recordings = combination.listener, visits[Setup.HAPROXY].recordings
    offer = recordings[0].offer if recordings else None
    return Result(
        combination,
        library_version=version,
        chain_bytes=pki.size(server(listener.key, listener.chain)),
        has_sent_hello=offer is not None,
        lack=offer.lack(listener.key) if offer else None,
        outcomes={setup: await _outcome(visit, setup, servers) for setup, visit in visits.items()},
    )


async def _outcome(visit: Visit, setup: Setup, servers: Servers) -> Outcome:
    own = [recording for recording in visit.recordings if recording.sent and recording.server[0] == HOSTS[setup]]
    lines = [await servers.logged(setup, recording.source) for recording in own]
    choice = own[-1].choice if own else None
    if visit.error is None:
        return Outcome(Fate.PASSED_ON if any(line.get("rule") == LEGACY_RULE for line in lines) else Fate.TERMINATED, choice)
    reason = ": ".join(str(lines[-1][name]) for name in ("rule", "reason", "error") if name in lines[-1]) if lines else ""
    return Outcome(Fate.REFUSED, choice, visit.error + " (on a later connection)" * (len(own) > 1), reason)
