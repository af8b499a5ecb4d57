"""The brokers' preStop hook of the manual, with the brokers in another namespace than the tier. The tests build on each other."""

import os

import pytest

from ..process import Process, until
from . import brokers, cluster
from .installation import Installation, values
from .namespace import eventually


@pytest.fixture(scope="module")
async def site(node):
    site = Installation("edge", namespace_of_brokers="mq")
    async with site.running():
        await site.helm("install", values(brokers={"name": f"{brokers.NAME}.mq"}))
        await site.settled()
        await site.brokers.give_tokens(await site.token())
        await site.knows_brokers()
        await site.connect()
        yield site


async def change_token(site, token):
    await site.namespace.change_secret({"admin.token": token})

    async def is_in_force():
        return None not in [await site.problems(pod, token) for pod in await site.pods()]

    await eventually("all instances have the token", is_in_force)


async def test_brokers_scale_down_and_up(site):
    async with site.without_errors():
        await site.brokers.scale(1)
        assert await site.assert_unharmed("one broker") > 0
        await site.brokers.scale(3)
        await site.level()
        await site.assert_unharmed("three brokers")
    assert not await site.brokers.failed_hooks()


async def test_the_hook_works_before_and_after_the_tier_has_a_new_token(site):
    old, new = await site.token(), os.urandom(32).hex()
    await site.brokers.give_tokens(new, old)
    await site.brokers.scale(2)
    assert await site.assert_unharmed("the tier has the old token") > 0
    await site.brokers.give_tokens(old, new)
    await change_token(site, new)
    await site.brokers.scale(1)
    assert await site.assert_unharmed("the tier has the new token") > 0
    assert not await site.brokers.failed_hooks()


async def test_a_hook_that_is_refused_fails_visibly(site):
    await change_token(site, os.urandom(32).hex())
    await site.brokers.scale(2)
    pod = f"{brokers.NAME}-1"
    log = Process(cluster.folder() / "broker.log", "kubectl", "--namespace", "mq", "logs", "--follow", pod)
    try:
        await site.brokers.scale(1)
        assert await eventually("Kubernetes reports the hook", site.brokers.failed_hooks) == [pod]
        assert await until(lambda: "tidegate has not emptied this broker" in log.output(), 10), log.output()
        assert "401" in log.output()
    finally:
        log.kill()
