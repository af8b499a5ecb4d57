"""The name server of the guide's network. Each of its names has the addresses of three brokers."""

import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

from ..process import SETUP_TIMEOUT_S, Process, SetupError, until
from .lab import BROKERS

ADDRESS = "127.0.0.1"
NEW_CLUSTER = ("10.0.0.21", "10.0.0.22", "10.0.0.23")
NAMES = {"brokers.internal": BROKERS[:3], "emqx.internal": BROKERS[:3], "emqx5.internal": BROKERS[:3], "emqx6.internal": NEW_CLUSTER}


@contextlib.asynccontextmanager
async def serving(folder: Path) -> AsyncIterator[Path]:
    """Yields a resolv.conf that leads to the server."""
    resolv_conf = folder / "resolv.conf"
    resolv_conf.write_text(f"nameserver {ADDRESS}\n")
    own = ["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces", f"--listen-address={ADDRESS}"]
    records = [f"--host-record={name},{host}" for name, hosts in NAMES.items() for host in hosts]
    dnsmasq = Process(folder / "dnsmasq.log", "dnsmasq", *own, "--local=/internal/", "--local-ttl=30", *records)
    try:
        if not await until(lambda: "started" in dnsmasq.output(), SETUP_TIMEOUT_S):
            raise SetupError(f"dnsmasq has not started: {dnsmasq.output()}")
        yield resolv_conf
    finally:
        dnsmasq.kill()
