"""Checks the health of instances as an orchestrator does, on new connections: probes HOST:PORT...

It begins when all are ready, prints the seconds of each check, and ends at the first failure. It is a process of its own, so that a busy
test does not delay it.
"""

import contextlib
import http.client
import itertools
import sys
import time


def check(address: str, path: str) -> bool:
    with contextlib.closing(http.client.HTTPConnection(address, timeout=5)) as connection:
        connection.request("GET", path)
        return connection.getresponse().status == 200


def main(addresses: list[str]) -> str:
    while not all(check(address, "/readyz") for address in addresses):
        time.sleep(0.02)
    while True:
        for address, path in itertools.product(addresses, ("/healthz", "/readyz")):
            begin = time.monotonic()
            if not check(address, path):
                return f"{address}{path} has failed"
            print(f"{time.monotonic() - begin:.4f}")
        time.sleep(0.02)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
