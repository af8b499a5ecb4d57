"""A mosquitto that can be killed, started again and stalled."""

import asyncio
import ctypes
import os
import re
import signal
import socket
import sys
from pathlib import Path

from .connection import MQTT_PORT
from .process import Process, until_ready

# The same on all architectures. Python has no wrapper for it.
SYS_PIDFD_GETFD = 438
BACKLOG = 4096


class Broker:
    def __init__(self, host: str, folder: Path) -> None:
        self.host = host
        self.address = f"{host}:{MQTT_PORT}"
        self._folder = folder
        self._process: Process | None = None
        self._log = folder / f"mosquitto-{host}.log"
        self._log_size_at_stall = 0

    async def start(self) -> None:
        config = self._folder / f"mosquitto-{self.host}.conf"
        # "user root" keeps the user, whichever it is: a change would undo `bound_to_parent`. Without limits for its queues, the broker
        # drops no message, so every loss is the balancer's.
        config.write_text(
            f"listener {MQTT_PORT} {self.host}\nallow_anonymous true\nuser root\nset_tcp_nodelay true\n"
            "max_queued_messages 0\nmax_inflight_messages 0\n"
        )
        self._process = Process(self._log, "mosquitto", "-c", str(config))
        await until_ready(f"mosquitto listens on {self.address}", self._listens)
        try:
            _raise_backlog(self._process.pid)
        except OSError as error:
            print(f"mosquitto keeps its backlog of 100, so clients in a burst may wait for seconds: {error}", file=sys.stderr)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process = None

    def stall(self, seconds: float) -> None:
        """Stops the process for a while. Its kernel still accepts connections and data."""
        assert self._process, "only a running broker can stall"
        self._process.send_signal(signal.SIGSTOP)
        self._log_size_at_stall = self._log.stat().st_size
        asyncio.get_running_loop().call_later(seconds, self._process.send_signal, signal.SIGCONT)

    def clients_since_stall(self) -> set[str]:
        """Returns the ids in the CONNECTs that it has read since its last stall began, even if their connections were given up."""
        text = self._log.read_bytes()[self._log_size_at_stall :].decode(errors="replace")
        return set(re.findall(r"New client connected from \S+ as (\S+)", text))

    async def _listens(self) -> bool:
        _, writer = await asyncio.open_connection(self.host, MQTT_PORT)
        writer.close()
        return True


def _raise_backlog(pid: int) -> None:
    """Calls listen() again on a copy of mosquitto's socket.

    Its backlog is fixed at 100. In a burst the kernel would drop SYNs by chance, and their retransmissions would decide the results.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    process = os.pidfd_open(pid)
    try:
        for entry in Path(f"/proc/{pid}/fd").iterdir():
            copy = libc.syscall(SYS_PIDFD_GETFD, process, int(entry.name), 0)
            if copy < 0:
                continue
            if not os.readlink(f"/proc/self/fd/{copy}").startswith("socket:"):
                os.close(copy)
                continue
            with socket.socket(fileno=copy) as candidate:
                if candidate.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN):
                    candidate.listen(BACKLOG)
                    return
    finally:
        os.close(process)
    raise OSError(ctypes.get_errno(), "pidfd_getfd gave no listening socket")
