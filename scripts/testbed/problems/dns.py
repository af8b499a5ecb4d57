"""The name server by which the instances of a scene discover their brokers."""

import signal
from collections.abc import Sequence
from pathlib import Path

from ..process import SETUP_TIMEOUT_S, Process, SetupError, until

HOST = "127.40.3.11"
PORT = 5300
NAME = "brokers.test"
TTL_S = 2


class NameServer:
    def __init__(self, folder: Path) -> None:
        self._hosts = folder / "hosts"
        self._log = folder / "dnsmasq.log"
        self._process: Process | None = None

    async def start(self, hosts: Sequence[str]) -> None:
        self.publish(hosts)
        own = ["--no-daemon", "--conf-file=/dev/null", "--bind-interfaces", f"--listen-address={HOST}", f"--port={PORT}"]
        names = ["--no-resolv", "--no-hosts", f"--addn-hosts={self._hosts}", "--local=/test/", f"--local-ttl={TTL_S}"]
        self._process = dnsmasq = Process(self._log, "dnsmasq", *own, *names)
        if not await until(lambda: "started" in dnsmasq.output(), SETUP_TIMEOUT_S):
            raise SetupError(f"dnsmasq has not started: {dnsmasq.output()}")

    def publish(self, hosts: Sequence[str]) -> None:
        """Replaces the addresses of the brokers' name."""
        self._hosts.write_text("".join(f"{host} {NAME}\n" for host in hosts))
        if self._process:
            self._process.send_signal(signal.SIGHUP)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
