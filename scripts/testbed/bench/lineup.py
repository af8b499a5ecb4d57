"""The processes of one round: the load generators, the contenders side by side, and the other members of each tidegate's tier."""

import contextlib
import dataclasses
from collections.abc import Sequence
from pathlib import Path

from ..loadgen import Load
from .contenders import BROKERS, KINDS, LOAD_CORE, Contender, SealedBrokers, Setup, Tidegate
from .files import make_many_certificates


@dataclasses.dataclass(frozen=True)
class Entry:
    """A contender as a row needs it. Rows with equal entries share a process."""

    name: str
    listeners: str
    buffer: str
    # The name of the row, if the process is for it alone.
    reserved_for: str
    accepts_singly: bool
    # The number of idle plain clients that stay connected through the contender for the whole round.
    connected: int = 0


class Lineup:
    """`stack` stops the processes. Entries get their addresses, and start, in the order given."""

    def __init__(self, stack: contextlib.ExitStack, folder: Path, entries: Sequence[Entry]) -> None:
        self._stack, self._folder = stack, folder
        # The other members of each contender's tier. They have no clients, and are there so that the figures include gossip.
        self.members: dict[Contender, list[Contender]] = {}
        self.loads: dict[Contender, Load] = {}
        self._shared_load = self._start_load(BROKERS)
        if any(entry.listeners == "edge" for entry in entries):
            make_many_certificates(folder)
            # First, because after one failed connect NGINX treats a broker as down for ten seconds.
            self._own(SealedBrokers(folder)).wait()

        self.contenders = {entry: self._start(entry, number) for number, entry in enumerate(entries, 1)}
        for contender in self.contenders.values():
            for process in [contender, *self.members[contender]]:
                process.wait()
        for entry, contender in self.contenders.items():
            if entry.connected:
                self.loads[contender].request("open", target=contender.at("plain"), connections=entry.connected)

    def _start(self, entry: Entry, number: int) -> Contender:
        kind = KINDS[entry.name]
        address = f"127.0.10.{number}"
        if entry.connected:
            # One load generator lacks the descriptors for the clients of all contenders, and shared brokers would run short of local ports.
            brokers = tuple(f"127.0.{20 + number}.{index + 1}:1883" for index in range(len(BROKERS)))
            load = self._start_load(brokers)
        else:
            brokers = BROKERS
            load = self._shared_load
        # Each tidegate has a tier of its own. In a shared one, its figures would grow with the number of contenders.
        others = [f"127.0.10.{100 + number}", f"127.0.10.{200 + number}"] if kind.start is Tidegate else []
        common = Setup(kind.program() or "", self._folder, address, tier=[*others, address], brokers=brokers)
        members = [self._own(Tidegate(dataclasses.replace(common, address=other, cores=(LOAD_CORE,)))) for other in others]
        setup = dataclasses.replace(
            common,
            cores=kind.cores,
            workers=kind.workers,
            listeners=entry.listeners,
            buffer=entry.buffer,
            accepts_singly=entry.accepts_singly,
        )
        contender = self._own(kind.start(setup))
        self.members[contender] = members
        self.loads[contender] = load
        return contender

    def _start_load(self, brokers: Sequence[str]) -> Load:
        load = Load(brokers, LOAD_CORE)
        self._stack.callback(load.end)
        return load

    def _own(self, contender: Contender) -> Contender:
        self._stack.callback(contender.stop)
        return contender
