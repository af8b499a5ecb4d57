"""One instance of tidegate: its configuration file, its processes, its admin API and the commands that use it."""

import asyncio
import json
import os
import re
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from .process import Process, SetupError, call, run

ADMIN_PORT, GOSSIP_PORT = 9090, 7946

Json = dict[str, Any]


def binary() -> str:
    """Returns the binary under test. It runs all commands, even against an instance of another release."""
    return os.environ["TIDEGATE"]


def has_jemalloc() -> bool:
    return b"<jemalloc>" in Path(binary()).read_bytes()


class Instance:
    def __init__(self, name: str, host: str, folder: Path, admin_port: int = ADMIN_PORT) -> None:
        self.name, self.host = name, host
        self.admin_port = admin_port
        self.config, self.log = folder / f"{name}.toml", folder / f"{name}.log"
        # Only for an admin API that demands a token.
        self.token_file: Path | None = None
        # The latest one last.
        self.processes: list[Process] = []

    @property
    def process(self) -> Process:
        return self.processes[-1]

    def write_config(self, text: str) -> Path:
        # Renamed, because a process may read it at any time.
        new = self.config.with_suffix(".new")
        new.write_text(text)
        return new.rename(self.config)

    def spawn(self, other_binary: str | None = None, wrapper: Sequence[str] = ()) -> Process:
        """Starts a process, and does not wait for it. `wrapper` is a command that replaces itself with its arguments, like `env`."""
        self.processes.append(Process(self.log, *wrapper, other_binary or binary(), "run", "-c", str(self.config)))
        return self.process

    def kill(self) -> None:
        while self.processes:
            self.processes.pop().kill()

    async def command(self, *arguments: str) -> str:
        """Returns the output of a command. Raises SetupError if it fails."""
        return await run(*self.command_line(*arguments))

    async def query(self, *arguments: str) -> Any:
        """Returns the output of a command with --json."""
        result = await call(*self.command_line(*arguments, "--json"))
        if result.returncode != 0:
            raise SetupError(f"tidegate {' '.join(arguments)}: {result.stderr}")
        return json.loads(result.stdout)

    def command_line(self, *arguments: str) -> list[str]:
        token = ["--token-file", str(self.token_file)] if self.token_file else []
        return [binary(), "--admin", f"http://{self.host}:{self.admin_port}", *token, *arguments]

    # These raise OSError if the API does not answer.

    async def is_alive(self) -> bool:
        return (await self.request("/healthz"))[0] == 200

    async def is_ready(self) -> bool:
        return (await self.request("/readyz"))[0] == 200

    async def get(self, resource: str) -> Json:
        status, body = await self.request(f"/api/v1/{resource}")
        if status != 200:
            raise ConnectionError(f"{resource}: status {status}")
        return json.loads(body)

    async def endpoints(self, pool: str | None = None) -> list[Json]:
        """Returns the endpoints of one pool, or of all."""
        pools = [await self.get(f"pools/{pool}")] if pool else (await self.get("pools"))["pools"]
        return [endpoint for each in pools for endpoint in each["endpoints"]]

    async def connections(self, pool: str | None = None) -> list[int]:
        """Returns its own connections to each endpoint."""
        return [endpoint["own_connections"] for endpoint in await self.endpoints(pool)]

    async def metric(self, name: str, **labels: str) -> int:
        """Returns the sum of the samples of tidegate_NAME that have these labels."""
        _, text = await self.request("/metrics")
        samples = re.findall(rf"^tidegate_{name}(\{{.*\}})? (\S+)$", text.decode(), re.MULTILINE)
        return round(sum(float(value) for own, value in samples if all(f'{key}="{text}"' in own for key, text in labels.items())))

    async def request(self, path: str) -> tuple[int, bytes]:
        return await http_get(self.host, self.admin_port, path, self.token_file.read_text() if self.token_file else None)


async def http_get(host: str, port: int, path: str, token: str | None = None) -> tuple[int, bytes]:
    """Returns the status and the body. Raises OSError if there is no response."""
    authorization = f"Authorization: Bearer {token.strip()}\r\n" if token else ""
    name = f"[{host}]" if ":" in host else host
    reader, writer = await asyncio.open_connection(host, port)
    try:
        writer.write(f"GET {path} HTTP/1.0\r\nHost: {name}\r\n{authorization}\r\n".encode())
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
    finally:
        writer.close()
    if not head:
        raise ConnectionError("no response")
    return int(head.split()[1]), body
