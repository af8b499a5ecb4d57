"""The status page in a real browser. Elements are found as a reader finds them, by their roles and texts."""

import asyncio
import re
import time

import pytest
from playwright.async_api import expect

from .browser import blank_page, status_url
from .crowd import Crowd
from .process import SETUP_TIMEOUT_S, Process
from .script import Layout
from .site import Site
from .stream import Target
from .tidegate import Tidegate
from .tier import Endpoint

# Emptying a broker at one connection a second outlasts the longest wait for the page.
CLIENTS_PER_BROKER = 40
MARKUP = "<img/src=x>"
NO_VALUE = "\N{EN DASH}"
LEGEND = "Legend of each broker"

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
    # The clients were all on the lost instance.
    await expect(cells(page, "Instances", "lb-0").nth(2)).to_have_text(NO_VALUE)
    await expect(page.get_by_role("definition").first).to_have_text("0")


async def test_it_shows_the_closing_job_of_another_member(site, page, tmp_path):
    address, first = site.tier.endpoints[0].address, site.tier.instances[0]
    command = Process(tmp_path / "empty.log", *first.command_line("empty", address, "--rate", "1"))
    try:
        await site.tier.until_all("a job has begun", "closing?tier", lambda closing: any(job["closed"] for job in closing["jobs"]))
        # It asks the other members only every ten seconds.
        await page.reload()
        job = cells(page, "Connections that are being closed", "lb-0")
        await expect(job).to_contain_text([f"empty {address}", "lb-0", re.compile(r"^\d+$"), re.compile(r"^\d+$"), "up to 1 a second"])
        await expect(cells(page, "Overrides and bans", address).first).to_have_text("drain")
    finally:
        command.kill()


async def test_it_shows_the_old_process_of_another_member(page):
    old = {"instance": "lb-0", "pid": 4711, "version": "1.2.3", "age_s": 7200, "connections": 300, "silent": True}
    await page.route("**/api/v1/closing?tier", lambda route: route.fulfill(json={"jobs": [], "working_old_processes": [old]}))
    row = page.get_by_role("row").filter(has_text="old process 4711")
    await expect(row).to_contain_text(re.compile(r"lb-0.*1\.2\.3, replaced 2 h ago, 300 clients, does not answer", re.DOTALL))


async def test_a_client_id_with_markup_is_found_and_shown_as_text(page):
    await page.get_by_label("Find a client").fill(f"{MARKUP}7")
    await page.get_by_role("button", name="Why?").first.click()
    found = page.get_by_label("What was found")
    await expect(found).to_contain_text(f"{MARKUP}7")
    await expect(found).to_contain_text("lb-0")
    await expect(page.locator("img")).to_have_count(0)


async def rewrite(page, resource, change):
    """From now on, the page gets one response of the API as `change` has edited it."""
    response = await page.request.get(f"{page.url}api/v1/{resource}")
    answer = await response.json()
    change(answer)
    await page.route(f"**/api/v1/{resource}*", lambda route: route.fulfill(json=answer))


async def pretend_brokers(page, present, removed=0):
    """Broker N has N clients, and the first one has failures too. The removed ones had more of everything. Returns all addresses."""
    addresses = [f"192.168.100.{100 + number}:1883" for number in range(present + removed)]

    def pools(answer):
        pool = answer["pools"][0]
        pool["endpoints"] = [pool["endpoints"][0] | {"address": addresses[n], "cluster_connections": n} for n in range(present)]

    def past(number):
        values = [number] * 6 if number < present else [500] * 3 + [None] * 3
        series = dict.fromkeys(("connections", "connects_per_s", "connack_median_ms"), values)
        failures = [int(number == 0)] * 6 if number < present else values
        return series | {"pool": "brokers", "address": addresses[number], "failures_per_s": failures}

    await rewrite(page, "pools", pools)
    await rewrite(page, "history", lambda answer: answer.update(instances=[], endpoints=[past(n) for n in range(len(addresses))]))
    await page.reload()
    return addresses


async def test_a_removed_broker_has_a_past_and_no_current_values(page):
    *_, removed = await pretend_brokers(page, 2, removed=1)
    await expect(cells(page, LEGEND, removed)).to_have_text([f"removed {removed}", *[NO_VALUE] * 4])
    await expect(page.get_by_role("definition").nth(3)).to_have_text("1 ms")
    await page.get_by_label("Moment").fill("0")
    await expect(cells(page, LEGEND, removed)).to_have_text([f"removed {removed}", "500", "500", "500", "500 ms"])


async def test_rates_disappear_when_their_request_fails(page):
    addresses = await pretend_brokers(page, 3)
    rate = cells(page, "Brokers of pool brokers", addresses[2]).nth(3)
    await expect(rate).to_have_text("2")
    await page.route("**/api/v1/history*", lambda route: route.abort())
    await expect(rate).to_have_text(NO_VALUE)


@pytest.mark.parametrize(("present", "removed", "named"), [(3, 0, range(3)), (6, 0, range(6)), (30, 4, [0, 25, 26, 27, 28, 29])])
async def test_the_plots_share_a_legend_of_the_highest_brokers(page, present, removed, named):
    addresses = await pretend_brokers(page, present, removed)
    legend = page.get_by_role("table", name=LEGEND)
    await expect(legend.locator("td:first-child")).to_have_text([addresses[number] for number in named])

    colours = "all => all.map(canvas => canvas.plot.lines.map(line => line.colour).filter(colour => colour !== '--line'))"
    swatches = [colour for (colour,) in await legend.locator("canvas").evaluate_all(colours)]
    assert len(set(swatches)) == len(named)
    assert await page.get_by_role("img", name="of each broker").evaluate_all(colours) == [swatches] * 4
    for width in (1280, 390):
        await page.set_viewport_size({"width": width, "height": 800})
        assert await page.evaluate("document.documentElement.scrollWidth") <= width
        assert await legend.locator("td, th").evaluate_all("all => all.every(cell => cell.scrollWidth <= cell.clientWidth)")


async def test_nothing_that_is_folded_hides_a_broker_that_is_down(site, page):
    # More than the table shows by itself. No broker listens at these addresses.
    dead = [Endpoint(f"{site.network}.2.{200 + number}", weight=1) for number in range(14)]
    site.tier.endpoints += dead
    await site.tier.reload()
    worse = [{"level": "error", "text": f"fault {number}", "advice": "", "for_s": None} for number in range(3)]
    await rewrite(page, "problems", lambda answer: answer.update(problems=worse + answer["problems"]))
    problems = page.get_by_role("region", name="Problems")
    await expect(problems.get_by_role("listitem")).to_contain_text(["fault 0", "fault 1", "fault 2"])
    for endpoint in dead:
        await expect(problems).to_contain_text(endpoint.address)
        await expect(cells(page, "Brokers of pool brokers", endpoint.address).nth(1)).to_contain_text("down")
        await expect(cells(page, LEGEND, endpoint.address).first).to_have_text(f"down {endpoint.address}")


async def test_events_are_sentences_and_a_burst_hides_no_rare_one(page):
    texts = [
        'broker state changed endpoint=10.0.0.1:1883 to=down why="connection refused"',
        'levelling of instances stopped closed=23 why="the emptier instances gain no clients"',
        # More than the page keeps.
        *(f'two clients use the same client id client_id="{MARKUP}{number}"' for number in range(3500)),
    ]
    start_ms = 1000 * (int(time.time()) - 60)
    events = [{"instance": "lb-0", "number": n, "at_ms": start_ms + n, "level": "warn", "text": text} for n, text in enumerate(texts)]
    await rewrite(page, "events", lambda answer: answer.update(events=events))
    await page.reload()
    rows = page.get_by_role("region", name="Events").get_by_role("listitem")
    rare = [
        "rebalancing of instances stopped after closing 23 connections: the emptier instances gain no clients",
        "broker 10.0.0.1:1883 is down: connection refused",
    ]
    await expect(rows).to_contain_text([f"(client id: {MARKUP}3499)", *rare])
    await expect(rows).to_have_count(3 + len(rare))
    await page.get_by_role("button", name="earlier like this").click()
    await expect(rows).to_have_count(100 + len(rare))
    await expect(page.locator("img")).to_have_count(0)


async def test_a_merged_event_has_the_place_of_its_last_instance(page):
    start_ms = 1000 * (int(time.time()) - 60)
    events = [
        {"instance": name, "number": n, "at_ms": start_ms + n, "level": "info", "text": f"broker state changed endpoint=b to={state}"}
        for n, (name, state) in enumerate([("lb-1", "down"), ("lb-0", "half_open"), ("lb-0", "down")])
    ]
    await rewrite(page, "events", lambda answer: answer.update(events=events))
    await page.reload()
    rows = page.get_by_role("region", name="Events").get_by_role("listitem")
    await expect(rows).to_contain_text(["broker b is down", "broker b is half_open"])
