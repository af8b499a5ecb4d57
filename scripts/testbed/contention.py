"""Measures how much of a period the machine can have added to a client's wait.

`process.LagMeter` finds the longest single pause of this process. To compare waits within milliseconds, all its short pauses count as
well, and those of the balancers and the broker. The kernel has them in /proc/PID/task/TID/schedstat.
"""

import asyncio
import bisect
import contextlib
import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from .process import Process

SAMPLE_S = 0.02
# A process starts its threads soon after its own start, so they are looked for again in that time.
STARTING_S = 1.0


class ContentionMeter:
    """Adds up the time in which this process was not free for a client, and in which one of the others waited for a CPU.

    The CPU time of the others does not count: it is the balancer's own cost. Times are those of the monotonic clock.
    """

    def __init__(self, processes: Callable[[], Sequence[Process]]) -> None:
        self._processes = processes
        self._times, self._totals_s = [time.monotonic()], [0.0]
        self._own = _Thread(Path("/proc/thread-self/schedstat"))
        self._cpu_s = time.thread_time()
        self._threads: dict[Path, _Thread] = {}
        self._seen_at: dict[int, float] = {}
        self._sample(time.monotonic())

    def lag_s(self, begin: float, end: float) -> float:
        """Returns the lag in a period. Processes can wait at the same time, so their sum is cut to its length."""
        first, last = self._samples_around(begin, end)
        return min(self._totals_s[last] - self._totals_s[first], self._times[last] - self._times[first])

    def longest_pause_s(self, begin: float, end: float) -> float:
        """Returns the most lag between two samples of a period. Unlike `lag_s`, it does not grow with a long period."""
        first, last = self._samples_around(begin, end)
        return max((self._totals_s[index + 1] - self._totals_s[index] for index in range(first, last)), default=0.0)

    def _samples_around(self, begin: float, end: float) -> tuple[int, int]:
        return max(0, bisect.bisect_right(self._times, begin) - 1), min(len(self._times) - 1, bisect.bisect_left(self._times, end))

    def _sample(self, due: float) -> None:
        now, cpu_s = time.monotonic(), time.thread_time()
        self._find_threads(now)
        # A late timer also shows what the kernel does not count, such as the pauses of a virtual machine.
        own_s = max(now - due, cpu_s - self._cpu_s + self._own.new_delay_s())
        others_s = max((thread.new_delay_s() for thread in self._threads.values()), default=0.0)
        self._cpu_s = cpu_s
        self._times.append(now)
        self._totals_s.append(self._totals_s[-1] + own_s + others_s)
        asyncio.get_running_loop().call_at(now + SAMPLE_S, self._sample, now + SAMPLE_S)

    def _find_threads(self, now: float) -> None:
        for process in self._processes():
            if now - self._seen_at.setdefault(process.pid, now) < STARTING_S:
                with contextlib.suppress(OSError):
                    for task in os.listdir(f"/proc/{process.pid}/task"):
                        if (path := Path(f"/proc/{process.pid}/task/{task}/schedstat")) not in self._threads:
                            self._threads[path] = _Thread(path)


class _Thread:
    """It has no delays once it has ended, or if the kernel does not count them."""

    def __init__(self, schedstat: Path) -> None:
        self._file: int | None = None
        self._delay_ns = 0
        with contextlib.suppress(OSError):
            self._file = os.open(schedstat, os.O_RDONLY)
        self.new_delay_s()

    def new_delay_s(self) -> float:
        """Returns for how long it has waited for a CPU since the previous call."""
        if self._file is None:
            return 0.0
        former_ns = self._delay_ns
        try:
            self._delay_ns = int(os.pread(self._file, 100, 0).split()[1])
        except OSError:
            os.close(self._file)
            self._file = None
        return (self._delay_ns - former_ns) / 1e9
