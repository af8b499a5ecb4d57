"""Sensors that connect, publish and close without waiting for anything, until it is ended: sensors HOST PER_SECOND

Each has its own client id. After each second, it prints how many have come, and how many of those found room in the accept queue.
"""

import contextlib
import itertools
import socket
import sys
import time

from .. import mqtt
from ..stream import Transport

# A closed connection keeps its port for a minute, so one address would not have enough.
SOURCES = [f"127.0.1.{number}" for number in range(1, 251)]


def report(client_id: str, message: mqtt.Message) -> bytes:
    """Returns all that a sensor sends on one connection."""
    return mqtt.connect(mqtt.Connect(client_id, keep_alive_s=60)) + mqtt.publish(mqtt.Version.V3_1_1, message, 0) + mqtt.DISCONNECT


def arrive(host: str, per_second: int) -> None:
    begin, sent = time.monotonic(), 0
    for count, source in enumerate(itertools.cycle(SOURCES), 1):
        with socket.socket(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sensor:
            sensor.bind((source, 0))
            # On loopback, the connection is open when this returns, unless the queue is full.
            sensor.connect_ex((host, Transport.TCP.value))
            with contextlib.suppress(BlockingIOError):
                sensor.send(report(f"sensor-{count}", mqtt.Message("values", b"21")))
                sent += 1
        if count % per_second == 0:
            print(count, sent, flush=True)
        if (ahead_s := begin + count / per_second - time.monotonic()) > 0.002:
            time.sleep(ahead_s)


if __name__ == "__main__":
    arrive(sys.argv[1], int(sys.argv[2]))
