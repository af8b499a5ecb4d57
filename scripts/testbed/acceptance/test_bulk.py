"""A long transfer through TLS is read in larger steps, and arrives whole."""

import asyncio
import os
import re
from pathlib import Path

from ..stream import Target
from .bed import LB, A, eventually, until_up

CONFIG = """
instance.workers = 1
[[listeners]]
bind = "$host:8883"
protocol = "tcp"
tls = { cert = "listener.pem", key = "listener.key" }
[pools.brokers]
endpoints = ["127.0.0.21:1883"]
"""
FIRST_READ, LARGE_READ = 16 * 1024, 128 * 1024
# It fills a usual read, and the kernel takes it at once. One is under way at a time, so the load of the machine changes nothing.
PIECE = 40_000
PIECES = 400


async def test_reads_become_large_for_a_client_that_keeps_up(bed, ca):
    sources = asyncio.Queue()

    async def accept(reader, writer):
        # A probe sends nothing.
        if await reader.read(1):
            sources.put_nowait(writer)

    bed.cleanup.callback((await asyncio.start_server(accept, A, 1883)).close)
    lb = await bed.tidegate(CONFIG)
    await until_up(lb, 1)
    client = await Target(LB, 8883, ca.client()).open()
    client.write(b"x")
    source = await sources.get()
    (worker,) = [task for task in Path(f"/proc/{lb.process.pid}/task").iterdir() if (task / "comm").read_text() == "tidegate-0\n"]
    strace = bed.start("strace", "strace", "-e", "trace=recvfrom", "-e", "raw=recvfrom", "-p", worker.name)
    await eventually(lambda: "TracerPid:\t0" not in (worker / "status").read_text())

    for _ in range(PIECES):
        piece = os.urandom(PIECE)
        source.write(piece)
        is_whole = await client.read(PIECE) == piece
        assert is_whole

    sizes = [int(size, 16) for size in re.findall(r"recvfrom\(\w+, \w+, (\w+),", strace.output())]
    assert (sizes[0], max(sizes)) == (FIRST_READ, LARGE_READ)
