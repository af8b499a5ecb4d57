"""Tests MQTT over WebSocket with the client Eclipse Paho.

websocket.py talk HOST PORT LARGEST [CA]  sends messages to itself in all versions, QoS levels and sizes up to LARGEST bytes. Prints each
                                          failure; the exit code is 1 if there is one.
websocket.py hostile HOST PORT COUNT      sends COUNT invalid or unfinished upgrade requests
"""

import collections
import itertools
import random
import selectors
import socket
import sys
import threading
import time

PAYLOADS = (0, 1, 125, 126, 65535, 1_000_000)


def talk(host, port, largest, ca=None):
    import paho.mqtt.client as mqtt

    payloads = [length for length in PAYLOADS if length <= int(largest)]
    failures = 0
    for version, name in ((mqtt.MQTTv311, "3.1.1"), (mqtt.MQTTv5, "5.0")):
        client = mqtt.Client(f"paho-{name}-{port}", transport="websockets", protocol=version)
        client.ws_set_options(path="/mqtt")
        if ca:
            client.tls_set(ca)
        received, ready = {}, threading.Event()
        client.on_message = lambda _client, _data, message: received.__setitem__(message.topic, message.payload)
        client.on_subscribe = lambda *_: ready.set()
        client.connect(host, int(port), keepalive=30)
        client.loop_start()
        client.subscribe("there/#", 2)
        if not ready.wait(10):
            print(f"{name}: no answer")
            return 1
        for qos, length in itertools.product((0, 1, 2), payloads):
            topic, payload = f"there/{qos}/{length}", random.randbytes(length)
            client.publish(topic, payload, qos).wait_for_publish(20)
            until = time.monotonic() + 20
            while topic not in received and time.monotonic() < until:
                time.sleep(0.002)
            if received.get(topic) != payload:
                print(f"{name}: QoS {qos} of {length} bytes did not come back")
                failures += 1
        client.disconnect()
        client.loop_stop()
    count = 2 * 3 * len(payloads)
    print(f"{count - failures} of {count} messages came back")
    return int(failures > 0)


def hostile(host, port, count):
    """Prints the number of answers by status, and the longest time that a connection was open. Some requests never end."""
    count, good = int(count), "GET /mqtt HTTP/1.1\r\nHost: a\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    tries = (
        good + "X: " + "a" * 9000,
        good + "X: a\rSet-Cookie: b\r\n\r\n",
        good + "Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: short\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n",
        good + "A: b\r\n" * 100 + "\r\n",
        "GET /../../etc/passwd HTTP/1.1\r\n\r\n",
        "\x16\x03\x01\x00\x05hello",
        good,
    )
    selector, answers, began = selectors.DefaultSelector(), collections.Counter(), {}
    slow, longest, left = set(), 0.0, count
    while left or selector.get_map():
        while left and len(selector.get_map()) < 900:
            left -= 1
            sock = socket.create_connection((host, int(port)))
            sock.sendall(tries[left % len(tries)].encode("latin-1"))
            sock.setblocking(False)
            selector.register(sock, selectors.EVENT_READ)
            began[sock] = time.monotonic()
            if tries[left % len(tries)] is good:
                slow.add(sock)
        for sock in list(slow):
            try:
                sock.send(b"a")
            except OSError:
                slow.discard(sock)
        for key, _ in selector.select(1):
            try:
                reply = key.fileobj.recv(65536)
            except OSError:
                reply = b""
            longest = max(longest, time.monotonic() - began[key.fileobj])
            answers[reply[9:12].decode("latin-1") or "nothing"] += 1
            selector.unregister(key.fileobj)
            slow.discard(key.fileobj)
            key.fileobj.close()
    print(*(f"{status}={number}" for status, number in sorted(answers.items())), f"longest_s={longest:.1f}")
    return 0


if __name__ == "__main__":
    sys.exit({"talk": talk, "hostile": hostile}[sys.argv[1]](*sys.argv[2:]))
