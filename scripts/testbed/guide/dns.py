"""The name server of the guide's network. Each of its names has the addresses of the first three brokers."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from ..process import SETUP_TIMEOUT_S, Process, SetupError, until
from .lab import BROKERS

ADDRESS = "127.0.0.1"
NAMES = ("brokers.internal", "emqx.internal")


@contextlib.asynccontextmanager
async def serving(folder: Path) -> AsyncIterator[Path]:
    """Yields a resolv.conf that leads to the server."""
    resolv_conf = folder / "resolv.conf"
    resolv_conf.write_text(f"nameserver {ADDRESS}\n")
    own = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces", f"--listen-address={ADDRESS}"]
    records = [f"--host-record={name},{host}" for name in NAMES for host in BROKERS[:3]]
    dnsmasq = Process(folder / "dnsmasq.log", "dnsmasq", *own, "--local=/internal/", "--local-ttl=30", *records)
    try:
        if not await until(lambda: "started" in dnsmasq.output(), SETUP_TIMEOUT_S):
            raise SetupError(f"dnsmasq has not started: {dnsmasq.output()}")
        yield resolv_conf
    finally:
        dnsmasq.kill()
