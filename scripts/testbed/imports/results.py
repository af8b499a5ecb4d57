"""Runs `tidegate import` and `tidegate init --from` in the folder of a case, and reads what they have written and said."""

import os
import re
import subprocess
import tomllib
from dataclasses import dataclass
from pathlib import Path

from ..process import SetupError
from .case import WILDCARD, Case

# The exit code of both commands if a listener is commented out, or `check` refuses the result.
EXIT_REFUSED = 64
# The key that the TODO about old devices names.
LEGACY_POOL = "legacy_pool"


@dataclass(frozen=True)
class Result:
    command: str
    # The configuration file, and its text.
    file: str
    text: str
    # What the command has printed beside that.
    output: str
    is_refused: bool
    # Where its clients connect, and the words that run a program on that host.
    address: str
    host: list[str]

    @property
    def _todos(self) -> list[str]:
        return re.findall(r"(?m)^# TODO .*", self.text.replace("\n#   ", " "))

    @property
    def has_todo(self) -> bool:
        """Apart from the TODO about old devices, which most sources with TLS get, and which excuses only those devices."""
        return any(LEGACY_POOL not in todo for todo in self._todos)

    @property
    def warns_of_old_devices(self) -> bool:
        return any(LEGACY_POOL in todo for todo in self._todos)

    @property
    def binds(self) -> list[tuple[str, int]]:
        return [(host, int(port)) for host, port in re.findall(r'(?m)^bind = "(.*):(\d+)"', self.text.partition("\n[[listeners]]")[2])]

    @property
    def can_start(self) -> bool:
        """False without a listener, or if one has kept an address of another host."""
        return bool(self.binds) and all(host in (self.address, WILDCARD, "[::]") for host, _ in self.binds)

    @property
    def left_out(self) -> set[int]:
        return {int(port) for port in re.findall(r"(?m)^Left out: \S+:(\d+) ", self.output)}

    def has_copied(self, file: str) -> bool:
        return any(file in line and "copied" in line for line in self.text.replace("\n#   ", " ").splitlines())


def _tidegate(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([os.environ["TIDEGATE"], *arguments], capture_output=True, text=True, check=False)


def imported(case: Case) -> Result:
    """For one instance on the old host."""
    done = _tidegate("import", case.source, "--lists", ".")
    result = Result("import", "tidegate.toml", done.stdout, done.stderr, done.returncode != 0, case.address, [])
    if done.returncode != (EXIT_REFUSED if ") is commented out" in done.stderr or not result.binds else 0):
        raise SetupError(f"import exits with {done.returncode}: {done.stderr}")
    workers = "" if "\n[instance]" in done.stdout else "[instance]\nworkers = 1\n"
    Path(result.file).write_text(f"{done.stdout}\n{workers}")
    return result


def initialised(case: Case, new_host: list[str]) -> Result:
    """For a tier on the new host, whose files stay as they are. Only for a source that `import` accepts."""
    done = _tidegate("init", "tier", "--from", case.source, "--tier", case.tier, *["--emqx"] * case.is_emqx)
    if done.returncode != 0:
        raise SetupError(f"init exits with {done.returncode}: {done.stderr}")
    file = "tier/lb-1.toml"
    return Result("init", file, Path(file).read_text(), done.stdout + done.stderr, False, case.tier, new_host)


def unnamed_ports(case: Case, result: Result) -> list[str]:
    """Each port of the source has to have a listener, or a line in the output."""
    ports = {port.number for port in case.ports} | set(case.other_ports)
    missing = ports - {port for _, port in result.binds} - result.left_out
    return [f"port {port}" for port in sorted(missing) if not result.is_refused]


def lost_gains(result: Result) -> list[str]:
    """What clients that connect one by one cannot notice: whether the tier counts connections, and waits for a starting node."""
    faults = []
    for name, pool in tomllib.loads(result.text)["pools"].items():
        ignores_load = pool.get("policy") == "round-robin" or pool.get("affinity_strict")
        if ignores_load and len(pool["endpoints"]) > 1 and not re.search(rf"Pool {name} .* does not count connections", result.output):
            faults.append(f"pool {name} does not count connections, and init does not say so")
        has_timing = pool.get("health", {}).keys() & {"rise", "interval", "fast_interval"}
        if has_timing and f"Pool {name} has the health check for EMQX" in result.output:
            faults.append(f"the check for EMQX in pool {name} has the timing of the source")
    return faults
