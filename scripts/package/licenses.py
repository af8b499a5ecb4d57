#!/usr/bin/env python3
"""Writes the licences of all that is linked into the static binary: scripts/package/licenses.py FOLDER [RUST TARGET]

The texts are the files of the crates, of the Rust toolchain and of the C library's package. Tools such as cargo-about only know the crates.
What this machine lacks is a warning, so that anybody can build an image. scripts/package/test-release.sh fails for it.
"""

import os
import platform
import re
import subprocess
import sys
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from crates import Crate, program_and_libraries, rustc

# Also below a crate's root: jemalloc, AWS-LC and zstd are C sources within their crates.
LICENSE_FILE = re.compile(r"(^|/)\.?(un)?(licen[sc]e|copying|copyright|notice)(?!.*\.(rs|py|sh|c|h)$)", re.IGNORECASE)
# Debian's copyright files refer to the long licences, and do not repeat them.
COMMON_LICENSE = re.compile(r"/usr/share/common-licenses/[\w.-]*\w")
RULE = "=" * 100

INTRODUCTION = """\
tidegate contains the libraries below. Its own licence is in the file LICENSE.
Where several libraries have the same text, it is printed once, under the names of all of them.
"""


@dataclass(frozen=True)
class Library:
    title: str
    files: list[Path]


def main() -> None:
    folder = Path(sys.argv[1])
    target = sys.argv[2] if sys.argv[2:] else None
    rust_documents = Path(rustc("--print", "sysroot"), "share/doc/rust")
    _, crates = program_and_libraries(target)
    libraries = [c_library(target), standard_library(rust_documents)]
    # The crates of this workspace have no source.
    libraries += [crate_library(crate, rust_documents) for crate in crates if crate["source"]]

    folder.mkdir(parents=True, exist_ok=True)
    (folder / "libraries.txt").write_text(render(libraries), encoding="utf-8")
    notices = rust_documents / "COPYRIGHT-library.html"
    if notices.exists():
        (folder / "rust-standard-library.html").write_bytes(notices.read_bytes())
    for library in libraries:
        if not library.files:
            print(f"warning: this machine has no licence text for {library.title.splitlines()[0]}", file=sys.stderr)


def c_library(target: str | None) -> Library:
    compiler, package = ("aarch64-linux-gnu-gcc", "libc6-dev-arm64-cross") if target else ("cc", "libc6-dev")
    macros = subprocess.check_output([compiler, "-E", "-dM", "-"], input="#include <features.h>\n", text=True)
    version = ".".join(re.findall(rf"#define {name} (\d+)", macros)[0] for name in ("__GLIBC__", "__GLIBC_MINOR__"))
    title = (
        f"GNU C Library (glibc) {version}: LGPL-2.1-or-later\n"
        f"  Its source is the source package glibc of {platform.freedesktop_os_release()['PRETTY_NAME']}.\n"
        "  You may link tidegate with a modified glibc: scripts/release.sh in tidegate's source builds this binary.\n"
        "  GCC's runtime library comes with it: GPL-3.0-or-later WITH GCC-exception-3.1."
    )
    copyrights = existing(Path(f"{root}/usr/share/doc/{package}/copyright") for root in ("", os.environ.get("TIDEGATE_TOOLS_ROOT", "")))
    if not copyrights:
        # Fedora and its relatives.
        return Library(title, sorted(Path("/usr/share/licenses/glibc").glob("*")))
    common = sorted(set(COMMON_LICENSE.findall(read(copyrights[0]))))
    return Library(title, [copyrights[0], *existing(map(Path, common))])


def standard_library(rust_documents: Path) -> Library:
    title = f"Rust's standard library, of {rustc('--version')}: MIT OR Apache-2.0\n  rust-standard-library.html has its copyright notices."
    return Library(title, standard_texts("MIT OR Apache-2.0 AND Unicode-3.0", rust_documents))


def crate_library(crate: Crate, rust_documents: Path) -> Library:
    title = f"{crate['name']} {crate['version']}: {crate['license']}"
    root = Path(crate["manifest_path"]).parent
    files = sorted(path for path in root.rglob("*") if LICENSE_FILE.search(str(path.relative_to(root))) and path.is_file())
    if files:
        return Library(title, files)
    # A few crates only name their licence.
    authors = ", ".join(crate["authors"]) or f"the authors of {crate['name']}"
    return Library(f"{title}\n  Copyright (c) {authors}", standard_texts(crate["license"], rust_documents))


def standard_texts(expression: str, rust_documents: Path) -> list[Path]:
    """Rust comes with the texts of the usual licences, named by their SPDX identifiers."""
    return existing(rust_documents / f"licenses/{word}.txt" for word in re.findall(r"[\w.-]+", expression))


def render(libraries: list[Library]) -> str:
    titles_by_text: dict[str, list[str]] = {}
    for library in libraries:
        for text in dict.fromkeys(map(read, library.files)) or ["The machine that built this file lacked the text."]:
            titles_by_text.setdefault(text, []).append(library.title)
    sections = ["\n".join([RULE, *titles, RULE, "", text, ""]) for text, titles in titles_by_text.items()]
    return "\n".join([INTRODUCTION, *sections])


def existing(paths: Iterable[Path]) -> list[Path]:
    return [path for path in paths if path.exists()]


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip("\n")


if __name__ == "__main__":
    main()
