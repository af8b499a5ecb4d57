from collections.abc import AsyncIterator

import pytest

from ..process import Process
from . import cluster
from .installation import Installation


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rollouts", type=int, default=1)


@pytest.fixture(scope="session")
async def node() -> list[Process]:
    return await cluster.start()


@pytest.fixture
async def fresh(node: list[Process], request: pytest.FixtureRequest) -> AsyncIterator[Installation]:
    """Brokers in a namespace of their own, without a tier."""
    installation = Installation(request.node.name.replace("_", "-")[:50].strip("-"))
    async with installation.running():
        yield installation
