"""The status page in a real browser. Elements are found as a reader finds them, by their roles and texts."""

import asyncio
import re

import pytest
from playwright.async_api import expect

from .browser import blank_page, status_url
from .crowd import Crowd
from .process import SETUP_TIMEOUT_S, Process
from .script import Layout
from .site import Site
from .stream import Target
from .tidegate import Tidegate

# Emptying a broker at one connection a second outlasts the longest wait for the page.
CLIENTS_PER_BROKER = 40
MARKUP = "<img/src=x>"

expect.set_options(timeout=1000 * SETUP_TIMEOUT_S)


@pytest.fixture
async def site(tmp_path):
    """Two instances and three brokers. `Site.running` cannot span a fixture, whose two halves are separate tasks."""
    site = Site(0, Tidegate, Layout(instances=2, weights=(1, 1, 1)), tmp_path)
    ids = (f"{MARKUP}{number}" for number in range(3 * CLIENTS_PER_BROKER))
    crowd = Crowd(Target(site.tier.hosts[0]), ids=ids)
    try:
        for broker in site.brokers:
            await broker.start()
        await asyncio.gather(site.tier.start(0), site.tier.start(1))
        await site.tier.formed()
        await site.tier.until_all("all brokers are up", "pools/brokers", lambda pool: all(e["eligible"] for e in pool["endpoints"]))
        await crowd.join(3 * CLIENTS_PER_BROKER)
        yield site
        await crowd.leave()
    finally:
        for server in (*site.tier.instances, *site.brokers):
            server.kill()


@pytest.fixture
async def page(site, tmp_path):
    """The page of the second instance, which knows the clients only from the first one. Fails if its script had an error."""
    async with blank_page(tmp_path) as page:
        errors = await watch_for_errors(page)
        await page.goto(status_url(site.tier.hosts[1]))
        yield page
    assert errors == []


async def watch_for_errors(page):
    errors = []
    page.on("pageerror", lambda error: errors.append(error.stack))
    page.on("console", lambda message: "Content Security Policy" in message.text and errors.append(message.text))
    # The page catches what its updates throw, to outlast a failed request. Only the debugger sees the mistakes among that.
    debugger = await page.context.new_cdp_session(page)

    async def on_exception(event):
        if event.get("data", {}).get("className") in ("TypeError", "ReferenceError", "RangeError", "SyntaxError"):
            errors.append(event["data"]["description"])
        await debugger.send("Debugger.resume")

    debugger.on("Debugger.paused", on_exception)
    await debugger.send("Debugger.enable")
    await debugger.send("Debugger.setPauseOnExceptions", {"state": "all"})
    return errors


def cells(page, table, row):
    return page.get_by_role("table", name=table).get_by_role("row").filter(has_text=row).get_by_role("cell")


async def test_it_shows_brokers_and_members_and_then_their_failures(site, page):
    await expect(page.get_by_text("All is well. 120 clients on 3 brokers, served by 2 instances.")).to_be_visible()
    for endpoint in site.tier.endpoints:
        await expect(cells(page, "Brokers of pool brokers", endpoint.address)).to_contain_text([endpoint.address, "up", "40"])
    await expect(cells(page, "Instances", "lb-0")).to_contain_text(["lb-0", "alive", "120"])
    await expect(cells(page, "Instances", "you are here")).to_contain_text(["lb-1", "alive", "0"])
    await expect(page.get_by_text("Asking all instances")).to_have_count(0)

    site.brokers[0].kill()
    site.tier.kill(0)
    await expect(cells(page, "Brokers of pool brokers", site.tier.endpoints[0].address).nth(1)).to_contain_text("down")
    await expect(cells(page, "Instances", "lb-0").nth(1)).to_contain_text("lost")
    await expect(page.get_by_text("All is well")).to_have_count(0)


async def test_it_shows_the_closing_job_of_another_member(site, page, tmp_path):
    address, first = site.tier.endpoints[0].address, site.tier.instances[0]
    command = Process(tmp_path / "empty.log", *first.command_line("empty", address, "--rate", "1"))
    try:
        await site.tier.until_all("a job has begun", "closing?tier", lambda closing: any(job["closed"] for job in closing["jobs"]))
        # It asks the other members only every ten seconds.
        await page.reload()
        job = cells(page, "Connections that are being closed", "lb-0")
        await expect(job).to_contain_text([f"empty {address}", "lb-0", re.compile(r"^\d+$"), re.compile(r"^\d+$"), "up to 1 a second"])
        await expect(cells(page, "Orders and bans", address).first).to_have_text("drain")
    finally:
        command.kill()


async def test_a_client_id_with_markup_is_found_and_shown_as_text(page):
    await page.get_by_label("Find a client").fill(f"{MARKUP}7")
    await page.get_by_role("button", name="Why?").first.click()
    found = page.get_by_label("What was found")
    await expect(found).to_contain_text(f"{MARKUP}7")
    await expect(found).to_contain_text("lb-0")
    await expect(page.locator("img")).to_have_count(0)
