"""Writes the README's picture of the status page: a tier of three, some minutes after its start, one of whose brokers has just died."""

import argparse
import asyncio
import functools
import sys
from pathlib import Path

from ..browser import blank_page, status_url
from ..runs import run_all
from .scene import Scene

PICTURE = Path(__file__).parents[3] / "docs" / "status-page.png"
# The plots need a past.
HEALTHY_S, DOWN_S = 170, 40
WIDTH = 1280


async def take(picture: Path, _case: str, folder: Path) -> bool:
    scene = Scene(folder)
    async with scene.running():
        await asyncio.sleep(HEALTHY_S)
        scene.brokers[2].kill()
        await asyncio.sleep(DOWN_S)
        async with blank_page(folder) as page:
            await page.set_viewport_size({"width": WIDTH, "height": 800})
            await page.goto(status_url(scene.instances[0].host))
            await page.get_by_role("region", name="Problems").get_by_text("is down").wait_for()
            await page.get_by_text("Asking all instances").first.wait_for(state="detached")
            box = await page.locator("#instances").bounding_box()
            assert box, "the page shows the instances"
            await page.screenshot(
                path=picture, full_page=True, clip={"x": 0, "y": 0, "width": WIDTH, "height": box["y"] + box["height"] + 8}
            )
    print(f"{picture}: {picture.stat().st_size // 1000} KB")
    return True


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh problems screenshot", description=__doc__)
    parser.add_argument("file", nargs="?", type=Path, default=PICTURE, help="default: docs/status-page.png")
    return run_all(functools.partial(take, parser.parse_args().file), ["screenshot"], jobs=1, timeout_s=400)


if __name__ == "__main__":
    sys.exit(main())
