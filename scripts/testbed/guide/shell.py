"""One bash for all commands, so that variables and background jobs last from one page to the next."""

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path

from ..process import SetupError, bound_to_parent

END = "end of the command, status "
# The pages show this instead of the temporary folder.
SHOWN_FOLDER = "/home/me"


class PageError(Exception):
    """A reader who follows a page does not get what it promises."""


class Shell:
    def __init__(self, bash: asyncio.subprocess.Process, folder: Path) -> None:
        self._bash, self._folder = bash, folder

    async def run(self, command: str) -> tuple[int, list[str]]:
        """Returns the exit code, and the lines of both outputs."""
        assert self._bash.stdin and self._bash.stdout, "both are pipes"
        self._bash.stdin.write(f"{command}\necho {END}$?\n".encode())
        lines = []
        while line := (await self._bash.stdout.readline()).decode():
            if line.startswith(END):
                return int(line.removeprefix(END)), "\n".join(lines).rstrip().splitlines()
            lines.append(line.rstrip().replace(str(self._folder), SHOWN_FOLDER))
        raise SetupError(f"the shell has ended in: {command}")

    async def output_of(self, command: str) -> str:
        """Raises PageError if the command fails."""
        code, lines = await self.run(command)
        if code != 0:
            raise PageError("\n".join([f"exit code {code}:", f"$ {command}", *lines]))
        return "\n".join(lines)


@contextlib.asynccontextmanager
async def shell(folder: Path, tidegate: Path, resolv_conf: Path) -> AsyncIterator[Shell]:
    """Starts a shell in the folder, with `tidegate` on its PATH and an /etc/resolv.conf of its own. Its jobs end with it."""
    programs = folder / "bin"
    programs.mkdir()
    (programs / "tidegate").symlink_to(tidegate)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TIDEGATE_")}
    environment["PATH"] = f"{programs}:{environment['PATH']}"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    command = bound_to_parent("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/resolv.conf && exec bash', str(resolv_conf))
    bash = await asyncio.create_subprocess_exec(*command, cwd=folder, env=environment, start_new_session=True, **pipes)
    try:
        yield Shell(bash, folder)
    finally:
        os.killpg(bash.pid, signal.SIGKILL)
        await bash.wait()
