"""A mosquitto that can be killed, started again and stalled."""

import asyncio
import ctypes
import os
import re
import signal
import socket
import sys
from collections.abc import Sequence
from pathlib import Path

from .process import Process, until_ready
from .stream import Transport

# The same on all architectures. Python has no wrapper for the second, and conda's builds also lack os.pidfd_open.
SYS_PIDFD_OPEN = 434
SYS_PIDFD_GETFD = 438
BACKLOG = 4096


class Broker:
    """With several hosts, it stands for a cluster: each is a node, and all have the same sessions."""

    def __init__(self, hosts: Sequence[str], folder: Path, settings: Sequence[str] = (), port: int = Transport.TCP.value) -> None:
        """`settings` are further lines for mosquitto.conf, such as other listeners."""
        self.hosts, self._settings = hosts, settings
        self._port = port
        self._process: Process | None = None
        self._config, self._log = folder / f"mosquitto-{hosts[0]}.conf", folder / f"mosquitto-{hosts[0]}.log"

    @property
    def processes(self) -> list[Process]:
        return [self._process] if self._process else []

    async def start(self) -> None:
        # "user root" keeps the user, whichever it is: a change would undo `bound_to_parent`. Without limits for its queues, the broker
        # drops no message, so every loss is the balancer's. Like EMQX, it queues QoS 0 for absent sessions.
        self._config.write_text(
            "".join(f"listener {self._port} {host}\n" for host in self.hosts)
            + "allow_anonymous true\nuser root\nset_tcp_nodelay true\n"
            + "max_queued_messages 0\nmax_inflight_messages 0\nqueue_qos0_messages true\nlog_dest stderr\nlog_dest topic\n"
            + "".join(f"{line}\n" for line in self._settings)
        )
        self._process = Process(self._log, "mosquitto", "-c", str(self._config))
        await until_ready(f"mosquitto listens on {self.hosts[-1]}", self._is_running)
        try:
            _raise_backlog(self._process.pid)
        except OSError as error:
            print(f"mosquitto keeps its backlog of 100, so clients in a burst may wait for seconds: {error}", file=sys.stderr)

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process = None

    async def stop(self) -> None:
        """Ends it in order, so that it saves its sessions if it has `persistence`."""
        assert self._process, "only a running broker can stop"
        self._process.send_signal(signal.SIGTERM)
        await self._process.ended()
        self._process = None

    def reload(self) -> None:
        """Makes it read its password file again."""
        assert self._process, "only a running broker can reload"
        self._process.send_signal(signal.SIGHUP)

    def stall(self, seconds: float | None = None) -> None:
        """Stops the process for a while, or until `resume`. Its kernel still accepts connections and data."""
        assert self._process, "only a running broker can stall"
        self._process.send_signal(signal.SIGSTOP)
        if seconds is not None:
            asyncio.get_running_loop().call_later(seconds, self._process.send_signal, signal.SIGCONT)

    def resume(self) -> None:
        assert self._process, "only a stalled broker can resume"
        self._process.send_signal(signal.SIGCONT)

    def connects(self) -> list[str]:
        """Returns the client id of each CONNECT that it has accepted."""
        return re.findall(r"New client connected from \S+ as (\S+)", self._log.read_text(errors="replace"))

    def disconnects(self) -> list[str]:
        """Returns the client id of each connection that has ended with a DISCONNECT."""
        return re.findall(r"Client (\S+) disconnected\.$", self._log.read_text(errors="replace"), re.MULTILINE)

    def takeovers(self) -> list[str]:
        """Returns the client id of each connection that a new one has replaced.

        EMQX publishes the will of such a connection, but mosquitto does not if the session is persistent.
        """
        return re.findall(r"Client (\S+) already connected", self._log.read_text(errors="replace"))

    async def _is_running(self) -> bool:
        """It logs this when all listeners are open."""
        return bool(self._process and re.search(r"mosquitto version \S+ running", self._process.output()))


def _raise_backlog(pid: int) -> None:
    """Calls listen() again on a copy of mosquitto's first listening socket.

    Its backlog is fixed at 100. In a burst the kernel would drop SYNs by chance, and their retransmissions would decide the results.
    """
    libc = ctypes.CDLL(None, use_errno=True)
    process = libc.syscall(SYS_PIDFD_OPEN, pid, 0)
    if process < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open has failed")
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
