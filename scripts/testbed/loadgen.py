"""The processes of examples/loadgen, for loads that Python cannot make. Each answers a line with a line, and the calls block until then."""

import json
import os
import re
import subprocess
from collections.abc import Sequence
from typing import Any

from .process import SetupError, bound_to_parent

# An instance needs two descriptors for each connection, and a process may open 20000.
CONNECTIONS_PER_PROCESS = 18000


class Loadgen:
    def __init__(self, *arguments: str, wrapper: Sequence[str] = ()) -> None:
        command = bound_to_parent(*wrapper, os.environ["LOADGEN"], *arguments)
        self._child = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.receive()

    def send(self, line: str) -> None:
        print(line, file=self._child.stdin, flush=True)

    def receive(self) -> str:
        assert self._child.stdout
        line = self._child.stdout.readline().strip()
        if not line or line.startswith("error"):
            raise SetupError(f"loadgen: {line or 'ended'}")
        return line

    def request(self, line: str) -> str:
        self.send(line)
        return self.receive()

    def end(self) -> None:
        self._child.kill()
        self._child.wait()


class Load:
    """Clients and brokers in one process on one core, which measures the processes between them."""

    def __init__(self, brokers: Sequence[str], core: int) -> None:
        self._loadgen = Loadgen("bench", *brokers, wrapper=("taskset", "-c", str(core)))

    def request(self, verb: str, **parameters: object) -> dict[str, Any]:
        answer = json.loads(self._loadgen.request(" ".join([verb, *(f"{name}={value}" for name, value in parameters.items())])))
        if "error" in answer:
            raise SetupError(answer["error"].replace("\n", ""))
        return answer

    def end(self) -> None:
        self._loadgen.end()


class Clients:
    """Clients in several processes. A result has the counts `ok` and `failed`, and the worst `ms`, `p50_us` and `p99_us`."""

    def __init__(self, processes: int) -> None:
        self._parts = [Loadgen("clients", "--prefix", f"c{index}") for index in range(processes)]

    def all(self, line: str) -> None:
        for part in self._parts:
            part.request(line)

    def targets(self, targets: list[str]) -> None:
        # Each process starts with a different instance.
        for index, part in enumerate(self._parts):
            shift = index % len(targets)
            part.request("targets " + " ".join(targets[shift:] + targets[:shift]))

    def open(self, count: int, rate: float) -> dict[str, int]:
        """With a rate of 0, all connect at once."""
        parts = len(self._parts)
        for index, part in enumerate(self._parts):
            part.send(f"open {count // parts + (index < count % parts)} {rate / parts}")
        return self.result()

    def start_churn(self, rate: float, seconds: float) -> None:
        for part in self._parts:
            part.send(f"churn {rate / len(self._parts)} {seconds}")

    def churn(self, rate: float, seconds: float) -> dict[str, int]:
        self.start_churn(rate, seconds)
        return self.result()

    def result(self) -> dict[str, int]:
        answers = [_numbers(part.receive()) for part in self._parts]
        total = {name: sum(answer[name] for answer in answers) for name in ("ok", "failed")}
        return total | {name: max(answer[name] for answer in answers) for name in ("ms", "p50_us", "p99_us")}

    def connected(self) -> int:
        return sum(_numbers(part.request("counts"))["open"] for part in self._parts)

    def end(self) -> None:
        for part in self._parts:
            part.end()


def _numbers(line: str) -> dict[str, int]:
    return {name: int(value) for name, value in re.findall(r"(\w+)=(\d+)", line)}
