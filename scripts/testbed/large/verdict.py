"""Judges a step by what devices and brokers have counted, and by the instances' warnings. Each function returns the faults."""

from collections.abc import Sequence
from dataclasses import dataclass

MEMORY_TOLERANCE = 0.1
# One at the device, two at the balancer, and one at the broker.
SOCKETS_PER_CLIENT = 4


@dataclass(frozen=True)
class Counts:
    """The reply of `loadgen fleet` to `counts`."""

    connected: int = 0
    to_be_closed: int = 0
    downloading: int = 0
    # At each broker.
    sessions: Sequence[int] = ()
    # The others only grow.
    closed_with_cause: int = 0
    closed_without_cause: int = 0
    failed_attempts: int = 0
    downloads: int = 0
    wills: int = 0
    acknowledged: int = 0

    def is_settled(self, devices: int) -> bool:
        return self.connected == sum(self.sessions) == devices and not self.to_be_closed


def of_fleet(before: Counts, after: Counts, devices: int, *, allows_wills: bool = False) -> list[str]:
    """Every device comes back, so every will is false. With `allows_wills`, a close that has a cause may have one all the same."""
    faults = []
    if closed := after.closed_without_cause - before.closed_without_cause:
        faults.append(f"{closed} clients were closed without a cause")
    allowed = after.closed_with_cause - before.closed_with_cause if allows_wills else 0
    if (wills := after.wills - before.wills - allowed) > 0:
        faults.append(f"{wills} false wills")
    if after.to_be_closed:
        faults.append(f"{after.to_be_closed} clients should have been closed, and were not")
    if not after.connected == sum(after.sessions) == devices:
        faults.append(f"of {devices} clients, {after.connected} are connected and {sum(after.sessions)} have a session")
    return faults


def of_plain_closes(before: Counts, after: Counts) -> list[str]:
    """Without holds, each planned close publishes its will."""
    missing = (after.closed_with_cause - before.closed_with_cause) - (after.wills - before.wills)
    return [f"{missing} wills were not published"] if missing > 0 else []


def of_sockets(established: int, connected: int) -> list[str]:
    """A quiet device never learns of a close whose reset was dropped, but the kernel's count of sockets shows it."""
    missing = SOCKETS_PER_CLIENT * connected - established
    return [f"{missing} sockets are closed, although their clients seem connected"] if missing > 0 else []


def of_warnings(warnings: Sequence[str]) -> list[str]:
    return ["an instance was taken for lost"] if any("instance lost" in line for line in warnings) else []


def of_memory(small_bytes: float, full_bytes: float) -> list[str]:
    """Compares the memory for each connection at two sizes."""
    if abs(full_bytes - small_bytes) <= MEMORY_TOLERANCE * small_bytes:
        return []
    return [f"a connection takes {full_bytes:.0f} bytes, which is not within a tenth of {small_bytes:.0f}"]
