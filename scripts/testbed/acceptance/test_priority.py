"""The threads that serve operators and resolvers have a lower priority than the workers."""

import os
from pathlib import Path

import pytest

from ..instance import binary
from .bed import eventually

CONFIG = """
name_server = { zone = "mqtt.example", addresses = ["$host"], bind = ["$host:5300"], name_servers = ["lb.example"] }
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["127.0.0.21:1883"]
"""
LOWERED_BY = {"tidegate-admin": 10, "tidegate-walker": 10, "tidegate-names": 5}
NICENESS_MAX = 19


async def test_only_the_threads_for_operators_and_resolvers_have_a_low_priority(bed):
    # Only a debug build reads this variable (crates/runtime/src/faults.rs).
    if b"TIDEGATE_FAULTS" in Path(binary()).read_bytes():
        pytest.skip("a debug build leaves the priority as it is")
    usual = os.getpriority(os.PRIO_PROCESS, 0)
    if usual == NICENESS_MAX:
        pytest.skip("the tests already run at the lowest priority")
    lb = await bed.tidegate(CONFIG)

    def lowered():
        tasks = Path(f"/proc/{lb.process.pid}/task").iterdir()
        threads = [((task / "comm").read_text().strip(), os.getpriority(os.PRIO_PROCESS, int(task.name))) for task in tasks]
        return {name: niceness for name, niceness in threads if niceness != usual}

    expected = {name: min(usual + step, NICENESS_MAX) for name, step in LOWERED_BY.items()}
    await eventually(lowered, lambda found: found == expected)
