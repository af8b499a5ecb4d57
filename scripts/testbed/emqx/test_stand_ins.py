"""The other tests replace EMQX with stand-ins. These scenarios check what the stand-ins assume."""

import asyncio
import contextlib

from ..acceptance.bed import eventually
from ..connection import Connection
from ..emqx_answers import answers_of, differences
from ..emqx_node import API_PORT
from ..instance import http_get
from ..mqtt import Connect, Message
from ..process import SETUP_TIMEOUT_S, run
from ..stream import Target
from .nodes import APPLICATION_PORT


async def test_answers_of_the_api(cluster):
    """tests/test_emqx_node.py checks the stand-in in Python against the same table."""
    answers = answers_of(cluster.version)
    found = await differences(cluster.nodes[0].host, API_PORT, cluster.api_key, answers)
    print(f"{len(answers) - len(found)} of {len(answers)} answers are as in the table", end=" ")
    assert found == []


async def test_answers_of_the_stand_in_for_the_image(cluster):
    """It stands in for 5.8.9, and only reports that it runs while the name shared-broker resolves."""
    container = await run("docker", "run", "--detach", f"--network={cluster.network}", "tidegate-test-emqx")
    try:
        host = await run("docker", "inspect", "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", container)
        await eventually(lambda: http_get(host, API_PORT, "/status"), lambda answer: answer[0] == 200)
        answers = answers_of((5, 8, 9))
        found = await differences(host, API_PORT, cluster.api_key, answers)
    finally:
        await run("docker", "rm", "--force", "--volumes", container)
    print(f"{len(answers) - len(found)} of {len(answers)} answers are as in the table", end=" ")
    assert found == []


async def test_takeover_of_a_persistent_session_publishes_its_will(cluster):
    """mosquitto publishes none, so acceptance/test_planned_changes.py counts such a takeover as a will."""

    async def connect(fields):
        connection = await Connection.open(await Target(cluster.nodes[0].host, APPLICATION_PORT).open(), fields)
        return connections.enter_context(contextlib.closing(connection))

    async def take_over():
        await is_subscribed.wait()
        for _ in range(2):
            await connect(Connect("taken-over", keeps_session=True, will=Message("takeovers", b"offline")))

    with contextlib.ExitStack() as connections:
        watcher, is_subscribed = await connect(Connect("watcher")), asyncio.Event()
        watcher.subscribe("takeovers", 0, is_subscribed.set)
        will, _ = await asyncio.wait_for(asyncio.gather(anext(watcher.messages()), take_over()), SETUP_TIMEOUT_S)
    print("1 takeover, 1 will", end=" ")
    assert will.payload == b"offline"
