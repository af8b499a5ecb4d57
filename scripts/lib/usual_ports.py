"""Runs its arguments while it has the ports of a workstation's usual servers on all addresses. It accepts and reads nothing.

The demo and the quick gate must pass beside those servers. A test that names one of their ports thus fails in CI, and not for a user.
"""

import contextlib
import errno
import signal
import socket
import subprocess
import sys

PORTS = {
    # A broker with EMQX's listeners and dashboard, and Prometheus.
    socket.SOCK_STREAM: (1883, 8883, 8083, 8084, 18083, 9090),
    # Avahi and Docker Swarm.
    socket.SOCK_DGRAM: (5353, 7946),
}
# Another program has the port, which serves as well, or the machine has no IPv6.
HARMLESS = (errno.EADDRINUSE, errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL)


def take(taken: contextlib.ExitStack, family: socket.AddressFamily, kind: socket.SocketKind, port: int) -> None:
    try:
        server = taken.enter_context(socket.socket(family, kind))
        if family == socket.AF_INET6:
            server.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if kind == socket.SOCK_STREAM:
            # Otherwise a closed connection of an earlier run would keep the port from being taken.
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        server.bind(("", port))
        if kind == socket.SOCK_STREAM:
            server.listen()
    except OSError as error:
        if error.errno not in HARMLESS:
            raise


def main() -> int:
    with contextlib.ExitStack() as taken:
        for kind, ports in PORTS.items():
            for port in ports:
                take(taken, socket.AF_INET, kind, port)
                take(taken, socket.AF_INET6, kind, port)
        command = subprocess.Popen(sys.argv[1:])
        # The command cleans up before this process ends. It gets Ctrl-C from the terminal.
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        signal.signal(signal.SIGTERM, lambda *_: command.terminate())
        status = command.wait()
    return status if status >= 0 else 128 - status


if __name__ == "__main__":
    sys.exit(main())
