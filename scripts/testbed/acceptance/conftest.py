"""The fixtures, --quick, and a network namespace for each test."""

import ctypes
import os
import resource
from collections.abc import AsyncIterator, Generator
from pathlib import Path

import pytest

from ..certificates import Authority
from ..process import run
from .bed import SERVER_NAMES, Bed

# Python has os.unshare only from 3.12 on.
CLONE_NEWUSER, CLONE_NEWNET = 0x10000000, 0x40000000
LOG_LINES_SHOWN = 15


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--quick", action="store_true", help="fewer clients, and not the tests that are marked as full")
    parser.addoption(
        "--no-namespace", action="store_true", help="use this machine's network, as a user without the right to a namespace does"
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if config.getoption("quick"):
        config.hook.pytest_deselected(items=[item for item in items if item.get_closest_marker("full")])
        items[:] = [item for item in items if not item.get_closest_marker("full")]
    if hasattr(config, "workerinput"):
        items.sort(key=lambda item: not item.get_closest_marker("long"))


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_auto_num_workers(config: pytest.Config) -> int:
    """Quick tests mostly wait. The full ones take measurements, and without namespaces all would use the same ports."""
    return 2 * len(os.sched_getaffinity(0)) if config.getoption("quick") and _enter_new_namespace() else 0


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Function) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed and (bed := item.funcargs.get("bed")):
        for log in sorted(bed.folder.glob("*.log")):
            lines = log.read_text(errors="replace").splitlines()[-LOG_LINES_SHOWN:]
            report.sections.append((str(log), "\n".join(line[:400] for line in lines)))
    return report


@pytest.fixture
def quick(request: pytest.FixtureRequest) -> bool:
    return request.config.getoption("quick")


@pytest.fixture(autouse=True)
def has_namespace(request: pytest.FixtureRequest) -> bool:
    """In its own namespace a test finds all ports free, and the connection tracking of a Docker engine drops none of its packets."""
    return not request.config.getoption("no_namespace") and _enter_new_namespace()


@pytest.fixture
async def bed(has_namespace: bool, tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Bed]:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    # A short name, because the path of a Unix socket has at most 107 bytes.
    bed = Bed(tmp_path_factory.mktemp("bed"))
    with bed.cleanup:
        if has_namespace:
            await run("ip", "link", "set", "lo", "up")
        yield bed


@pytest.fixture
async def ca(bed: Bed) -> Authority:
    """The authority "ca", which has issued the certificates "listener" and "meter-7"."""
    authority = Authority(bed.folder, "ca")
    await authority.create()
    await authority.issue("listener", [SERVER_NAMES])
    await authority.issue("meter-7")
    # HAProxy wants them in one file.
    bed.write("both.pem", bed.read("listener.pem") + bed.read("listener.key"))
    return authority


def _enter_new_namespace() -> bool:
    """Moves this thread, and all that it starts from now on, to a new network namespace. Returns whether that is permitted."""
    unshare, user, group = ctypes.CDLL(None).unshare, os.getuid(), os.getgid()
    if unshare(CLONE_NEWNET) == 0:
        return True
    # AppArmor may permit the call and deny the rest, and there is no way back. So a child tries it first.
    if os.system("unshare --user --map-root-user --net ip link set lo up 2>/dev/null") != 0 or unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0:
        return False
    for name, text in (("setgroups", "deny"), ("uid_map", f"0 {user} 1"), ("gid_map", f"0 {group} 1")):
        Path("/proc/self", name).write_text(text)
    return True
