"""Chromium with the status page of an instance. It needs Playwright, and the packages in BROWSER_PACKAGES of scripts/lib/tools.sh."""

import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

from playwright.async_api import Page, async_playwright

from .instance import ADMIN_PORT
from .machine import packaged


@contextlib.asynccontextmanager
async def blank_page(folder: Path) -> AsyncIterator[Page]:
    # An unpacked Chromium finds no fonts by itself, and then gives no text a size.
    fonts = folder / "fonts.conf"
    fonts.write_text(
        f"<fontconfig><dir>{packaged('/usr/share/fonts/truetype/dejavu')}</dir><cachedir>{folder}</cachedir>"
        '<match><edit name="family" mode="append"><string>DejaVu Sans</string></edit></match></fontconfig>'
    )
    environment = os.environ | {"FONTCONFIG_FILE": str(fonts), "HOME": str(folder)}
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=packaged("/usr/lib/chromium/chromium-headless-shell"), env=environment)
        try:
            yield await browser.new_page()
        finally:
            await browser.close()


def status_url(host: str) -> str:
    return f"http://{host}:{ADMIN_PORT}/"
