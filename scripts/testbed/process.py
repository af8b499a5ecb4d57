"""Child processes that cannot outlive this one, and waiting for what they do."""

import asyncio
import os
import signal
import subprocess
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

# Generous, because it only ends a run that has failed already.
SETUP_TIMEOUT_S = 30.0


class SetupError(Exception):
    """A run could not be carried out, so it has no result."""


def bound_to_parent(*command: str, death_signal: str = "KILL") -> list[str]:
    """Wraps a command, so that the kernel sends it a signal when this process ends, in whatever way."""
    return ["setpriv", "--pdeathsig", death_signal, *command]


class Process:
    """A server. Its output is appended to a log file."""

    def __init__(self, log: Path, *command: str) -> None:
        with log.open("ab") as output:
            self._child = subprocess.Popen(bound_to_parent(*command), stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        self.pid = self._child.pid

    def send_signal(self, number: signal.Signals) -> None:
        self._child.send_signal(number)

    def kill(self) -> None:
        self._child.kill()
        self._child.wait()


async def run(*command: str) -> str:
    """Runs a command to its end and returns its output. Raises SetupError if it fails."""
    child = await asyncio.create_subprocess_exec(*bound_to_parent(*command), stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output = (await child.communicate())[0].decode().strip()
    if child.returncode != 0:
        raise SetupError(f"{os.path.basename(command[0])} {' '.join(command[1:])}: {output}")
    return output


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


async def until(condition: Callable[[], bool], seconds: float) -> bool:
    """Waits until the condition holds, but no longer than `seconds`. Returns whether it holds."""
    deadline = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > deadline:
            return False
        await asyncio.sleep(0.05)
    return True
