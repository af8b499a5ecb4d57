"""Child processes that cannot outlive this one, and waiting for what they do."""

import asyncio
import bisect
import math
import os
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

# Generous, because it only ends a run that has failed already.
SETUP_TIMEOUT_S = 30.0
LAG_SAMPLE_S = 0.02


class SetupError(Exception):
    """A run could not be carried out, so it has no result."""


def bound_to_parent(*command: str, death_signal: str = "KILL") -> list[str]:
    """Wraps a command, so that the kernel sends it a signal when this process ends, in whatever way."""
    return ["setpriv", "--pdeathsig", death_signal, *command]


class Process:
    """A server. Its output is appended to a log file."""

    def __init__(self, log: Path, *command: str) -> None:
        with log.open("ab") as output:
            self._log, self._log_start = log, output.tell()
            self._child = subprocess.Popen(bound_to_parent(*command), stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self.pid = self._child.pid

    def output(self) -> str:
        """Returns what the log has got since the process started."""
        return self._log.read_bytes()[self._log_start :].decode(errors="replace")

    def status(self, field: str) -> int:
        """Returns a number of /proc/PID/status. "VmRSS" is its memory in KiB."""
        lines = Path(f"/proc/{self.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{field}:"))

    def cpu_us(self) -> float:
        """Returns the CPU time that its living threads have used."""
        return sum(int(path.read_text().split()[0]) for path in Path(f"/proc/{self.pid}/task").glob("*/schedstat")) / 1000

    def send_signal(self, number: signal.Signals) -> None:
        self._child.send_signal(number)

    @property
    def exit_code(self) -> int | None:
        return self._child.poll()

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()

    async def ended(self) -> None:
        """Waits until it has ended by itself. Raises SetupError if it does not."""
        if not await until(lambda: self.exit_code is not None, SETUP_TIMEOUT_S):
            raise SetupError(f"process {self.pid} has not ended within {SETUP_TIMEOUT_S:.0f} s")


class LagMeter:
    """Measures for how long this process, and so every client, does not get to run. Times are those of the monotonic clock."""

    def __init__(self) -> None:
        # The beginning and the end of each lag.
        self._lags: list[tuple[float, float]] = []
        self._sample(time.monotonic())

    def longest_s(self, begin: float, end: float = math.inf) -> float:
        """Returns the longest lag that reaches into a period."""
        first = bisect.bisect_left(self._lags, begin, key=lambda lag: lag[1])
        last = bisect.bisect_right(self._lags, end, key=lambda lag: lag[0])
        return max((until - since for since, until in self._lags[first:last]), default=0.0)

    def _sample(self, due: float) -> None:
        now = time.monotonic()
        if now - due > LAG_SAMPLE_S:
            self._lags.append((due, now))
        asyncio.get_running_loop().call_later(LAG_SAMPLE_S, self._sample, now + LAG_SAMPLE_S)


async def run(*command: str) -> str:
    """Runs a command to its end and returns its output. Raises SetupError if it fails."""
    child = await asyncio.create_subprocess_exec(*bound_to_parent(*command), stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output = (await child.communicate())[0].decode().strip()
    if child.returncode != 0:
        raise SetupError(f"{os.path.basename(command[0])} {' '.join(command[1:])}: {output}")
    return output


async def call(*command: str, stdin: bytes = b"") -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail, and keeps its two outputs apart."""
    pipe = subprocess.PIPE
    child = await asyncio.create_subprocess_exec(*bound_to_parent(*command), stdin=pipe, stdout=pipe, stderr=pipe)
    stdout, stderr = await child.communicate(stdin)
    return subprocess.CompletedProcess(command, await child.wait(), stdout.decode(errors="replace"), stderr.decode(errors="replace"))


async def until_ready(what: str, is_ready: Callable[[], Awaitable[bool]]) -> None:
    """Polls a server, which may not listen yet. Raises SetupError if it does not get ready."""
    deadline = time.monotonic() + SETUP_TIMEOUT_S
    while time.monotonic() < deadline:
        try:
            if await is_ready():
                return
        except OSError:
            pass
        await asyncio.sleep(0.05)
    raise SetupError(f"not within {SETUP_TIMEOUT_S:.0f} s: {what}")


async def until(condition: Callable[[], bool], seconds: float, interval_s: float = 0.05) -> bool:
    """Waits until the condition holds, but no longer than `seconds`. Returns whether it holds."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        await asyncio.sleep(interval_s)
    return True
