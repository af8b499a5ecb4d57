"""One namespace of the cluster: the commands of a user, and direct reads from the API, which cost far less CPU."""

import asyncio
import base64
import json
import ssl
import subprocess
import time
import urllib.request
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from ..instance import Json
from ..process import SetupError, call
from . import cluster

# Generous, because it only ends a test that has failed already.
TIMEOUT_S = 240

T = TypeVar("T")


class Namespace:
    def __init__(self, name: str) -> None:
        self.name = name
        self._tls = ssl.create_default_context(cafile=cluster.folder() / "api.pem")

    async def create(self) -> None:
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        await self.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": self.name, "labels": labels}})

    async def attempt(self, program: str, *arguments: str, stdin: Any = None) -> subprocess.CompletedProcess[str]:
        """Runs kubectl or helm, which may fail. `stdin` is sent as JSON."""
        return await call(program, "--namespace", self.name, *arguments, stdin=b"" if stdin is None else json.dumps(stdin).encode())

    async def run(self, program: str, *arguments: str, stdin: Any = None) -> str:
        """Returns the output. Raises SetupError if the command fails."""
        result = await self.attempt(program, *arguments, stdin=stdin)
        if result.returncode != 0:
            raise SetupError(f"{program} {' '.join(arguments)}: {result.stdout}{result.stderr}")
        return result.stdout

    async def kubectl(self, *arguments: str) -> str:
        return await self.run("kubectl", *arguments)

    async def apply(self, *objects: Json) -> None:
        await self.run("kubectl", "apply", "--filename", "-", stdin={"apiVersion": "v1", "kind": "List", "items": objects})

    async def get(self, path: str, api: str = "api/v1") -> Json:
        def read() -> Json:
            url, headers = f"{cluster.API}/{api}/namespaces/{self.name}/{path}", {"Authorization": f"Bearer {cluster.TOKEN}"}
            with urllib.request.urlopen(urllib.request.Request(url, headers=headers), context=self._tls, timeout=TIMEOUT_S) as response:
                return json.load(response)

        return await asyncio.to_thread(read)

    async def pods(self, name: str) -> list[Json]:
        return (await self.get(f"pods?labelSelector=app.kubernetes.io/name={name}"))["items"]

    async def secret(self, name: str = "tidegate") -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in (await self.get(f"secrets/{name}"))["data"].items()}

    async def change_secret(self, texts: dict[str, str], name: str = "tidegate") -> None:
        await self.kubectl("patch", "secret", name, "--patch", json.dumps({"stringData": texts}))

    async def describe(self) -> str:
        """Returns what helps to understand a failure."""
        commands = (
            "get pods --output wide",
            "events --types Warning",
            "logs --prefix --tail 25 --selector app.kubernetes.io/name=tidegate",
        )
        return "\n".join([(await self.attempt("kubectl", *command.split())).stdout for command in commands])


def is_serving(pod: Json) -> bool:
    is_ready = any(each["type"] == "Ready" and each["status"] == "True" for each in pod["status"].get("conditions", []))
    return is_ready and "deletionTimestamp" not in pod["metadata"]


async def eventually(what: str, probe: Callable[[], Awaitable[T]], interval_s: float = 0.5) -> T:
    """Returns the first result that is true."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := await probe()):
        assert time.monotonic() < deadline, f"not within {TIMEOUT_S} s: {what}"
        await asyncio.sleep(interval_s)
    return result
