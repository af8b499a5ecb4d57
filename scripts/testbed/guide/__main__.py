"""Runs the commands of the guide and the recipes of the reference. Fails if one does not do what its page shows."""

import argparse
import asyncio
import functools
import os
import re
import sys
import time
from pathlib import Path

from ..process import SETUP_TIMEOUT_S, SetupError
from ..runs import has_own_namespace, run_all
from . import dns, emqx, imported, reference
from .lab import Lab
from .pages import Command, is_alike, sections, with_outputs
from .recipe import DOCS
from .shell import PageError, Shell, shell

GUIDE = DOCS / "guide"
# These change nothing. They are repeated until the tier has reached the state that the page shows.
REPEATABLE = re.compile(r"tidegate (members|status|pools|name|top|why|clients|drains|bans|level --dry-run)\b|openssl s_client|jq ")
# With --write, a page cannot say what to wait for. The slowest change, a broker that goes down, takes about four seconds.
SETTLE_S = 8.0
# Each has a tier of its own, at the same addresses.
PARTS = ("main", "emqx", *imported.PARTS, *reference.RECIPES)
# The parts mostly wait.
JOBS = 4


async def outcome(reader: Shell, command: Command, patience_s: float) -> tuple[bool, list[str]]:
    """Returns whether the exit code is right, and the output."""
    deadline = time.monotonic() + (patience_s if REPEATABLE.match(command.text) else 0)
    while True:
        code, output = await reader.run(command.text)
        is_code_right = (code != 0) == command.must_fail
        if (is_code_right and is_alike(command.output, output)) or time.monotonic() > deadline:
            return is_code_right, output
        await asyncio.sleep(0.5)


async def play(mode: str, part: str, folder: Path) -> bool:
    if not has_own_namespace():
        raise SetupError("the addresses of the guide need a network namespace")
    async with dns.serving(folder) as resolv_conf, shell(folder, Path(os.environ["TIDEGATE"]).resolve(), resolv_conf) as reader:
        try:
            if part not in reference.RECIPES:
                return await play_pages(mode, part, folder, reader)
            await reference.play(part, folder, reader)
        except PageError as error:
            print(f"{part}: {error}")
            return False
    return True


def lab_and_pages(part: str, folder: Path, reader: Shell) -> tuple[Lab | emqx.EmqxLab | imported.ImportLab, list[Path]]:
    if part == "emqx":
        return emqx.EmqxLab(folder, reader), [GUIDE / emqx.PAGE]
    if part in imported.PARTS:
        return imported.ImportLab(folder, reader, part), [GUIDE / imported.PAGE]
    return Lab(folder, reader), [page for page in sorted(GUIDE.glob("*.md")) if page.name not in (emqx.PAGE, imported.PAGE)]


async def play_pages(mode: str, part: str, folder: Path, reader: Shell) -> bool:
    count, failures = 0, 0
    lab, pages = lab_and_pages(part, folder, reader)
    async with lab.running():
        for page in pages:
            text, changed = page.read_text(), []
            for section in sections(text):
                if prepare := lab.preparations.pop(section.heading, None):
                    await prepare(section)
                for command in section.commands:
                    await lab.devices_are_connected()
                    is_code_right, output = await outcome(reader, command, SETTLE_S if mode == "write" else SETUP_TIMEOUT_S)
                    count += 1
                    if is_code_right and is_alike(command.output, output):
                        continue
                    if is_code_right and mode == "write":
                        changed.append((command, output))
                        continue
                    failures += 1
                    fault = "other output" if is_code_right else "wrong exit code"
                    print(f"{page.name}:{command.line + 1}: {fault}:\n$ {command.text}", *output, sep="\n")
            if changed:
                page.write_text(with_outputs(text, changed))
                print(f"{page.name}: {len(changed)} outputs written")
    if lab.preparations:
        raise SetupError(f"the guide lacks these sections: {', '.join(lab.preparations)}")
    print(f"{count} commands, {failures} failed")
    return failures == 0


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh guide", description=__doc__)
    parser.add_argument("--write", action="store_true", help="write the output into the pages where it differs")
    parser.add_argument(
        "--only", choices=PARTS, help="run only the guide's page for EMQX, HAProxy or NGINX, its other pages, or one recipe"
    )
    options = parser.parse_args()
    parts = [options.only] if options.only else PARTS
    return run_all(functools.partial(play, "write" if options.write else "check"), parts, jobs=JOBS, timeout_s=900)


if __name__ == "__main__":
    sys.exit(main())
