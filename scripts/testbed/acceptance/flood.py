"""Floods listeners from random addresses of a network, until it is ended: flood NETWORK PER_SECOND HOST...

One connection in ten sends a valid CONNECT of an unknown client, the others garbage. It prints its count after each thousand.
"""

import collections
import contextlib
import ipaddress
import itertools
import random
import socket
import struct
import sys
import time

from .. import mqtt
from ..stream import Transport

OPEN_MAX = 1000
IP_BIND_ADDRESS_NO_PORT = 24
# Closing sends a RST, so that no sockets remain in TIME_WAIT.
RESET = struct.pack("ii", 1, 0)


def flood(network: ipaddress.IPv4Network, per_second: float, hosts: list[str]) -> None:
    rng, begin = random.Random(1), time.monotonic()
    clients: collections.deque[socket.socket] = collections.deque()
    for count, host in enumerate(itertools.cycle(hosts), 1):
        client = socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
        client.setsockopt(socket.SOL_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        client.bind((str(network[rng.randrange(1, network.num_addresses - 1)]), 0))
        client.connect_ex((host, Transport.TCP.value))
        with contextlib.suppress(OSError):
            client.send(b"\x20GET / HTTP" if count % 10 else mqtt.connect(mqtt.Connect(f"stranger-{count}", keep_alive_s=60)))
        clients.append(client)
        if len(clients) > OPEN_MAX:
            clients.popleft().close()
        if count % 1000 == 0:
            print(f"{count} connections, {count / (time.monotonic() - begin):.0f} a second", flush=True)
        if (ahead_s := begin + count / per_second - time.monotonic()) > 0.002:
            time.sleep(ahead_s)


if __name__ == "__main__":
    flood(ipaddress.IPv4Network(sys.argv[1]), float(sys.argv[2]), sys.argv[3:])
