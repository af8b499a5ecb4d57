#!/usr/bin/env python3
"""Copies the files that ship with the program into a folder: scripts/package/package-files.py FOLDER

These are the README, the manual, examples, alert rules and the dashboard. They keep their paths from the checkout, so that their links
work. A link to a file that is not shipped is replaced with its text.
"""

import pathlib
import re
import shutil
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
FILES = (
    "README.md",
    "CHANGELOG.md",
    "LICENSE",
    "docs",
    "config/emqx.toml",
    "config/minimal.toml",
    "config/tidegate.schema.json",
    "config/tidegate.toml",
    "deploy/README.md",
    "deploy/grafana/tidegate.json",
    "deploy/needrestart",
    "deploy/prometheus/rules.yml",
    "deploy/systemd",
)
LINK = re.compile(r"(!?)\[([^\]]*)\]\(([^)#]*)(#[^)]*)?\)")


def main() -> None:
    folder = pathlib.Path(sys.argv[1])
    for name in FILES:
        source, target = ROOT / name, folder / name
        target.parent.mkdir(parents=True, exist_ok=True)
        if source.is_dir():
            shutil.copytree(source, target)
        else:
            shutil.copyfile(source, target)
    for page in folder.rglob("*.md"):

        def kept(link: re.Match[str], page: pathlib.Path = page) -> str:
            target = link[3]
            is_there = not target or target.startswith(("http://", "https://")) or (page.parent / target).exists()
            return link[0] if is_there else link[2]

        page.write_text(LINK.sub(kept, page.read_text(encoding="utf-8")), encoding="utf-8")


if __name__ == "__main__":
    main()
