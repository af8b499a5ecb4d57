#!/usr/bin/env python3
"""Prints a software bill of materials in CycloneDX 1.5: scripts/package/sbom.py BINARY [RUST TARGET] >sbom.cdx.json

It lists every crate that `cargo metadata` reports as compiled into the program, with its licence and checksum. Build and test dependencies
are omitted.
"""

import hashlib
import json
import pathlib
import subprocess
import sys
import tomllib


def main():
    root = pathlib.Path(__file__).resolve().parents[2]
    host = next(line.split()[1] for line in subprocess.check_output(["rustc", "-vV"], text=True).splitlines() if line.startswith("host:"))
    command = ["cargo", "metadata", "--locked", "--format-version", "1", "--filter-platform", sys.argv[2] if sys.argv[2:] else host]
    metadata = json.loads(subprocess.check_output(command, cwd=root))
    packages = {package["id"]: package for package in metadata["packages"]}
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    lock = tomllib.loads((root / "Cargo.lock").read_text())
    checksums = {(one["name"], one["version"]): one.get("checksum") for one in lock["package"]}
    own = metadata["resolve"]["root"]
    used, left = set(), [own]
    while left:
        one = left.pop()
        if one in used:
            continue
        used.add(one)
        for dependency in nodes[one]["deps"]:
            if any(kind["kind"] is None for kind in dependency["dep_kinds"]):
                left.append(dependency["pkg"])
    binary = pathlib.Path(sys.argv[1]).read_bytes()
    application = component(packages[own], None)
    application["type"] = "application"
    application["hashes"] = [{"alg": "SHA-256", "content": hashlib.sha256(binary).hexdigest()}]
    libraries = sorted(used - {own}, key=lambda one: (packages[one]["name"], packages[one]["version"]))
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": application},
        "components": [component(packages[one], checksums[packages[one]["name"], packages[one]["version"]]) for one in libraries],
    }
    json.dump(document, sys.stdout, indent=1)
    print()


def component(package, checksum):
    name, version = package["name"], package["version"]
    one = {"type": "library", "name": name, "version": version, "purl": f"pkg:cargo/{name}@{version}"}
    one["bom-ref"] = one["purl"]
    if package["license"]:
        one["licenses"] = [{"expression": package["license"].replace("/", " OR ")}]
    if checksum:
        one["hashes"] = [{"alg": "SHA-256", "content": checksum}]
    return one


if __name__ == "__main__":
    main()
