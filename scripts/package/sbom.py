#!/usr/bin/env python3
"""Prints a software bill of materials in CycloneDX 1.5: scripts/package/sbom.py BINARY [RUST TARGET] >sbom.cdx.json

It lists every crate that `cargo tree` reports as compiled into the program, with its licence and checksum. Build and test dependencies
are omitted.
"""

import hashlib
import json
import pathlib
import sys
import tomllib

from crates import ROOT, program_and_libraries


def main():
    program, libraries = program_and_libraries(sys.argv[2] if sys.argv[2:] else None)
    lock = tomllib.loads((ROOT / "Cargo.lock").read_text())
    checksums = {(one["name"], one["version"]): one.get("checksum") for one in lock["package"]}
    binary = pathlib.Path(sys.argv[1]).read_bytes()
    application = component(program, None)
    application["type"] = "application"
    application["hashes"] = [{"alg": "SHA-256", "content": hashlib.sha256(binary).hexdigest()}]
    document = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": application},
        "components": [component(one, checksums[one["name"], one["version"]]) for one in libraries],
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
