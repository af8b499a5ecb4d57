"""The crates that are compiled into the program, for the bill of materials and the licences."""

import json
import os
import pathlib
import subprocess
from typing import Any

ROOT = pathlib.Path(__file__).resolve().parents[2]

# As `cargo metadata` describes it.
Crate = dict[str, Any]


def rustc(*arguments: str) -> str:
    """Runs the compiler that Cargo uses."""
    return subprocess.check_output([os.environ.get("RUSTC", "rustc"), *arguments], text=True).strip()


def program_and_libraries(target: str | None) -> tuple[Crate, list[Crate]]:
    """Leaves out build and test dependencies. The default target is this host."""
    command = ["cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", target or rustc("--print", "host-tuple")]
    metadata = json.loads(subprocess.check_output(command, cwd=ROOT))
    crates = {crate["id"]: crate for crate in metadata["packages"]}
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    program = metadata["resolve"]["root"]
    used, left = set(), [program]
    while left:
        one = left.pop()
        if one in used:
            continue
        used.add(one)
        for dependency in nodes[one]["deps"]:
            if any(kind["kind"] is None for kind in dependency["dep_kinds"]):
                left.append(dependency["pkg"])
    libraries = [crates[one] for one in used - {program}]
    return crates[program], sorted(libraries, key=lambda crate: (crate["name"], crate["version"]))
