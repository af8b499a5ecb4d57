"""Chromium as a device, with MQTT over a secure WebSocket."""

import importlib.util
import os
from collections.abc import Sequence
from pathlib import Path

from .. import mqtt
from ..machine import packaged
from .pki import SERVER_ADDRESS
from .program import PATIENCE_S, Visit
from .tap import Address, Tap

PROGRAM = "/usr/lib/chromium/chromium-headless-shell"

# Sends a packet, and returns the answer when the connection has ended.
EXCHANGE = """([url, packet]) => new Promise((resolve) => {
    const socket = new WebSocket(url, "mqtt");
    let answer = [];
    socket.binaryType = "arraybuffer";
    socket.onopen = () => socket.send(new Uint8Array(packet));
    socket.onmessage = ({ data }) => { answer = [...new Uint8Array(data)]; socket.close(); };
    socket.onclose = () => resolve(answer);
})"""


def is_available() -> bool:
    try:
        packaged(PROGRAM)
    except FileNotFoundError:
        return False
    return importlib.util.find_spec("playwright") is not None


async def visit(folder: Path, route: Sequence[Address]) -> Visit:
    """Starts a browser, which has no session yet, and gets a CONNACK from each server of the route in turn."""
    # Here, so that the other clients run without it.
    from playwright.async_api import async_playwright

    tap = Tap()
    await tap.start()
    tap.begin(route)
    connect = mqtt.connect(mqtt.Connect("chromium", mqtt.Version.V3_1_1))
    options = ["--ignore-certificate-errors"]
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=packaged(PROGRAM), args=options, env=os.environ | {"HOME": str(folder)})
        try:
            page = await browser.new_page()
            answers = [bytes(await page.evaluate(EXCHANGE, [f"wss://{SERVER_ADDRESS}:{tap.port}/mqtt", list(connect)])) for _ in route]
        finally:
            await browser.close()
    await tap.end(PATIENCE_S)
    if answers != [mqtt.connack(mqtt.Version.V3_1_1)] * len(route):
        return Visit("no CONNACK", tap.recordings)
    # After a further connection, the session could be one of the last server itself.
    return Visit(None if len(tap.recordings) == len(route) else f"{len(tap.recordings)} connections", tap.recordings)
