"""The processes of one round: the load generator, the contenders side by side, and the other members of tidegate's tier."""

import contextlib
import dataclasses
from collections.abc import Sequence
from pathlib import Path

from ..loadgen import Load
from .contenders import BROKERS, KINDS, LOAD_CORE, Contender, SealedBrokers, Setup, Tidegate
from .files import make_costly_certificate, make_many_certificates

MEMBERS_MIN = 3


@dataclasses.dataclass(frozen=True)
class Entry:
    """A contender as a row needs it. Rows with equal entries share a process."""

    name: str
    listeners: str
    buffer: str
    # The name of the row, if the process is for it alone.
    reserved_for: str
    accepts_singly: bool


class Lineup:
    """`stack` stops the processes. Entries get their addresses, and start, in the order given."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path, entries: Sequence[Entry]) -> None:
        self._stack, self._folder = stack, folder
        self.load = Load(BROKERS, LOAD_CORE)
        stack.callback(self.load.end)
        if any(entry.listeners == "impatient" for entry in entries):
            make_costly_certificate(folder)
        if any(entry.listeners == "edge" for entry in entries):
            make_many_certificates(folder)
            # First, because after one failed connect NGINX treats a broker as down for ten seconds.
            self._own(SealedBrokers(folder)).wait()

        addresses = {entry: f"127.0.10.{number}" for number, entry in enumerate(entries, 1)}
        tier = [address for entry, address in addresses.items() if KINDS[entry.name].start is Tidegate]
        idle = [f"127.0.10.{101 + number}" for number in range(max(1, MEMBERS_MIN - len(tier)) if tier else 0)]
        # Members without clients, so that the figures include gossip.
        self.members = [self._idle_instance(address, idle + tier) for address in idle]
        self.contenders: dict[Entry, Contender] = {}
        for entry, address in addresses.items():
            kind = KINDS[entry.name]
            setup = Setup(kind.program() or "", folder, address, kind.cores, kind.workers, entry.listeners, entry.buffer, idle + tier)
            self.contenders[entry] = self._own(kind.start(dataclasses.replace(setup, accepts_singly=entry.accepts_singly)))
        for contender in [*self.contenders.values(), *self.members]:
            contender.wait()

    def _idle_instance(self, address: str, tier: Sequence[str]) -> Contender:
        return self._own(Tidegate(Setup(KINDS["tidegate"].program() or "", self._folder, address, (LOAD_CORE,), tier=tier)))

    def _own(self, contender: Contender) -> Contender:
        self._stack.callback(contender.stop)
        return contender
