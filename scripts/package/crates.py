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
    target = target or rustc("--print", "host-tuple")
    command = ["cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", target]
    metadata = json.loads(subprocess.check_output(command, cwd=ROOT))
    # The graph of `cargo metadata` also has optional dependencies that no feature turns on.
    command = ["cargo", "tree", "--locked", "--edges", "normal", "--prefix", "none", "--target", target]
    compiled = {tuple(line.split()[:2]) for line in subprocess.check_output(command, cwd=ROOT, text=True).splitlines()}
    used = {crate["id"]: crate for crate in metadata["packages"] if (crate["name"], f"v{crate['version']}") in compiled}
    program = used.pop(metadata["resolve"]["root"])
    return program, sorted(used.values(), key=lambda crate: (crate["name"], crate["version"]))
