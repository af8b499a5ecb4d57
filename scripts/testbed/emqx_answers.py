"""What EMQX's API answers to the requests of tidegate. Tests check both a real node and the stand-ins against this table."""

import asyncio
import base64
import urllib.error
import urllib.request
from collections.abc import Sequence
from dataclasses import dataclass

AVAILABILITY = "/api/v5/load_rebalance/availability_check"
REBALANCE_STATUS = "/api/v5/load_rebalance/status"
METRICS = "/api/v5/prometheus/stats"
STATUS_PATHS = ("/status", "/api/v5/status")
# Before that, only the commercial edition can evacuate a node.
EVACUATES_SINCE = (5, 9)
METRICS_NEED_KEY_SINCE = (6, 3)


@dataclass(frozen=True)
class Answer:
    path: str
    is_sent_with_key: bool
    status: int
    # A part of the body.
    text: str = ""


def answers_of(version: tuple[int, ...]) -> list[Answer]:
    """Returns the answers of a node that has started and is not being evacuated."""
    answers = [Answer(path, False, 200, "emqx is running") for path in STATUS_PATHS]
    answers += [Answer("/api/v5/no_such_path", False, 404), Answer(METRICS, True, 200, "emqx_vm_cpu_use")]
    answers.append(Answer(METRICS, False, 200, "emqx_vm_cpu_use") if version < METRICS_NEED_KEY_SINCE else Answer(METRICS, False, 401))
    if version < EVACUATES_SINCE:
        return [*answers, Answer(AVAILABILITY, False, 404), Answer(REBALANCE_STATUS, False, 404), Answer(REBALANCE_STATUS, True, 404)]
    return [
        *answers,
        Answer(AVAILABILITY, False, 200),
        Answer(REBALANCE_STATUS, False, 401),
        Answer(REBALANCE_STATUS, True, 200, "disabled"),
    ]


def basic_authorization(api_key: str) -> str:
    """`api_key` is KEY:SECRET."""
    return "Basic " + base64.b64encode(api_key.encode()).decode()


async def differences(host: str, port: int, api_key: str, answers: Sequence[Answer]) -> list[str]:
    """Sends each request, and describes the answers that are not as expected."""
    found = []
    for answer in answers:
        headers = {"Authorization": basic_authorization(api_key)} if answer.is_sent_with_key else {}
        status, body = await asyncio.to_thread(_get, urllib.request.Request(f"http://{host}:{port}{answer.path}", headers=headers))
        if status != answer.status or answer.text not in body:
            found.append(f"expected {answer}, got {status}: {body[:200]}")
    return found


def _get(request: urllib.request.Request) -> tuple[int, str]:
    try:
        response = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request)
    except urllib.error.HTTPError as error:
        response = error
    with response:
        return response.status, response.read().decode()
