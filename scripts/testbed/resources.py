"""The memory, descriptors and threads of a process, to find leaks."""

import asyncio
import contextlib
import re
from dataclasses import dataclass
from pathlib import Path

# For the history of past clients, and for free memory that the allocator keeps.
RSS_GROWTH_KIB = 8 * 1024
# Threads that read files. tokio starts and ends them as needed.
POOL_THREAD, POOL_THREADS_MAX = "tokio-rt-worker", 4


@dataclass(frozen=True)
class Resources:
    rss_kib: int
    descriptors: int
    threads: int
    pool_threads: int

    def __str__(self) -> str:
        return f"{self.rss_kib} KiB, {self.descriptors} descriptors, {self.threads} threads and {self.pool_threads} that read files"

    def exceed(self, before: "Resources") -> bool:
        is_same = (self.descriptors, self.threads) == (before.descriptors, before.threads)
        return not is_same or self.rss_kib > before.rss_kib + RSS_GROWTH_KIB or self.pool_threads > POOL_THREADS_MAX


def read(pid: int) -> Resources:
    folder = Path(f"/proc/{pid}")
    # Without the pages of the program, which become resident as its code first runs.
    (rss_kib,) = re.findall(r"RssAnon:\s+(\d+)", (folder / "status").read_text())
    names = []
    for task in (folder / "task").iterdir():
        with contextlib.suppress(OSError):
            names.append((task / "comm").read_text().strip())
    pool_threads = names.count(POOL_THREAD)
    return Resources(int(rss_kib), len(list((folder / "fd").iterdir())), len(names) - pool_threads, pool_threads)


async def read_at_rest(pid: int) -> Resources:
    """Returns the reading with the fewest descriptors of several, because probes use some for a moment."""
    readings = []
    for _ in range(20):
        await asyncio.sleep(0.1)
        readings.append(read(pid))
    return min(readings, key=lambda reading: reading.descriptors)
