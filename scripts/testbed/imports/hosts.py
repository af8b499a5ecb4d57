"""The two hosts. The old one is the network namespace of this process, which also has the clients and the brokers.

The new one is a namespace beyond a veth pair, so that it reaches nothing on the old host's loopback.
"""

import contextlib
import os
from collections.abc import AsyncIterator
from pathlib import Path

from ..process import SETUP_TIMEOUT_S, Process, SetupError, run, until
from ..runs import has_own_namespace
from .case import NEW_INNER, NEW_PUBLIC, OLD_PUBLIC

_GATEWAY = "10.99.0.1"


@contextlib.asynccontextmanager
async def new_host(folder: Path) -> AsyncIterator[list[str]]:
    """Sets up both hosts, and yields the words that run a command on the new one."""
    if not has_own_namespace():
        raise SetupError("the two hosts need network namespaces")
    holder = Process(folder / "new-host.log", "unshare", "--net", "sleep", "infinity")
    try:
        namespace = f"/proc/{holder.pid}/ns/net"
        if not await until(lambda: os.readlink(namespace) != os.readlink("/proc/self/ns/net"), SETUP_TIMEOUT_S):
            raise SetupError(f"no namespace for the new host: {holder.output()}")
        there = ["nsenter", f"--net={namespace}"]
        for words, command in (
            # On loopback, the host gets all addresses of the range.
            ([], "address add 10.76.0.1/14 dev lo"),
            ([], f"address add {OLD_PUBLIC}/32 dev lo"),
            ([], f"link add old type veth peer name new netns {holder.pid}"),
            ([], f"address add {_GATEWAY}/24 dev old"),
            ([], "link set old up"),
            (there, "link set lo up"),
            (there, f"address add {NEW_INNER}/24 dev new"),
            (there, f"address add {NEW_PUBLIC}/32 dev new"),
            (there, "link set new up"),
            (there, f"route add default via {_GATEWAY}"),
            ([], f"route add {NEW_PUBLIC} via {NEW_INNER}"),
        ):
            await run(*words, "ip", *command.split())
        yield there
    finally:
        holder.kill()
