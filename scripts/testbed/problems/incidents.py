"""Causes each incident in a tier of its own, and reads the status page and `tidegate top` of the first instance.

An incident passes if both name its worst cause first, the tier has one problem for each cause and no other, and page and `top` are free
of problems within 30 s of the repair. A stranger sends datagrams to the instance all the time.
"""

import argparse
import asyncio
import contextlib
import functools
import re
import sys
import time
from pathlib import Path

from playwright.async_api import Page

from ..browser import blank_page, status_url
from ..runs import add_jobs_option, run_all
from .catalogue import INCIDENTS, MANY, Fault, send_garbage
from .scene import Scene

FOUND_WITHIN_S, GONE_WITHIN_S = 75, 30
# The problems have to stay as they are for this long.
STEADY_S = 8
SHOWN_MAX = 3
WIDTHS = (1400, 400)

CASES = {"+".join(fault.name for fault in faults): faults for faults in INCIDENTS}


async def on_page(page: Page) -> list[str]:
    """Returns the problems that the page shows, each as its level and its text."""
    items = await page.get_by_role("region", name="Problems").get_by_role("listitem").all_inner_texts()
    return [" ".join(item.split()) for item in items]


async def in_top(scene: Scene) -> list[str]:
    """Returns the rows of the section Problems."""
    section = (await scene.instances[0].command("top", "--once")).split("\n\n")[1]
    return [" ".join(line.split()) for line in section.splitlines()[2:] if not line.startswith("and ")]


async def is_named(scene: Scene, page: Page, faults: tuple[Fault, ...]) -> bool:
    problems = await scene.problems()
    if len(problems) != len(faults) or not all(re.match(fault.words, one["text"]) for fault, one in zip(faults, problems, strict=True)):
        return False
    shown, rows, worst = await on_page(page), await in_top(scene), faults[0]
    return (
        len(shown) == len(rows) == min(len(faults), SHOWN_MAX)
        and bool(re.match(f"{'Error' if worst.is_error else 'Warning'} {worst.words}", shown[0]))
        and bool(re.match(f"{'error' if worst.is_error else 'warn'} .*{worst.words}", rows[0]))
    )


async def until_named(scene: Scene, page: Page, faults: tuple[Fault, ...]) -> float | None:
    """Returns after how many seconds the problems were right for good."""
    start = since = time.monotonic()
    while since - start < FOUND_WITHIN_S:
        await asyncio.sleep(1)
        if not await is_named(scene, page, faults):
            since = time.monotonic()
        elif time.monotonic() - since > STEADY_S:
            return since - start
    return None


async def until_gone(scene: Scene, page: Page) -> float | None:
    """Returns after how many seconds the last problem was seen, if that is in time."""
    start = seen = time.monotonic()
    while seen - start < GONE_WITHIN_S:
        await asyncio.sleep(1)
        if await scene.problems() or await on_page(page):
            seen = time.monotonic()
        elif time.monotonic() - seen > STEADY_S and not await in_top(scene):
            return seen - start
    return None


async def play(pictures: Path | None, released: str | None, name: str, folder: Path) -> bool:
    faults = CASES.get(name, MANY)
    scene = Scene(folder, has_dns=any(fault.needs_dns for fault in faults))
    async with scene.running((None, released, None)), blank_page(folder) as page:
        scene.spawn(send_garbage(scene))
        await page.goto(status_url(scene.instances[0].host))
        await page.get_by_text("All is well").wait_for()
        async with contextlib.AsyncExitStack() as stack:
            for fault in reversed(faults):
                await stack.enter_async_context(fault.during(scene))
            named_s = await until_named(scene, page, faults)
            lines = [f"  page: {line[:130]}" for line in await on_page(page)] + [f"  top:  {line[:130]}" for line in await in_top(scene)]
            for width in WIDTHS:
                await page.set_viewport_size({"width": width, "height": 1000})
                if pictures:
                    await page.screenshot(path=f"{pictures}/{name}-{width}.png")
                if await page.evaluate("document.documentElement.scrollWidth") > width or len(await on_page(page)) > SHOWN_MAX:
                    lines.append(f"  the page does not fit into {width} px")
                    named_s = None
        gone_s = await until_gone(scene, page)
        if gone_s is None:
            lines += [f"  left: {problem['text']}" for problem in await scene.problems()]
        if not await scene.instances[0].metric("cluster_datagrams_rejected_total", reason="key"):
            lines.append("  the stranger's datagrams have not passed for the tier's")
            named_s = None
    named, gone = ("NOT IN TIME" if seconds is None else f"after {seconds:.0f} s" for seconds in (named_s, gone_s))
    print(f"{name}: named {named}, gone {gone}", *lines, sep="\n")
    return named_s is not None and gone_s is not None


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh problems incidents", description=__doc__)
    parser.add_argument("names", nargs="*", help=f"default: {', '.join(CASES)}; also: many")
    parser.add_argument("--pictures", type=Path, help="a folder for screenshots of each incident")
    parser.add_argument("--released", help="the binary of another release, for the second instance")
    add_jobs_option(parser)
    options = parser.parse_args()
    if unknown := set(options.names) - {*CASES, "many"}:
        parser.error(f"no such incident: {', '.join(sorted(unknown))}")
    return run_all(functools.partial(play, options.pictures, options.released), options.names or list(CASES), options.jobs, timeout_s=300)


if __name__ == "__main__":
    sys.exit(main())
