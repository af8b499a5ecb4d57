"""A crowd of clients for scripts/package/test-deb.sh, until SIGTERM.

With --stay, it prints "ready" once they are connected. Its last line is "harm: " and what went wrong, as a JSON object.
"""

import argparse
import asyncio
import json
import signal
import ssl

from ..crowd import Crowd
from ..stream import Target

VISIT_S = 0.1


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("port", type=int, help="on 127.0.0.1")
    parser.add_argument("--ca", help="use TLS, and trust this certificate for localhost")
    kinds = parser.add_mutually_exclusive_group(required=True)
    kinds.add_argument("--stay", type=int, help="so many clients stay")
    kinds.add_argument("--rate", type=float, help="so many clients a second come and go")
    options = parser.parse_args()

    has_to_end = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, has_to_end.set)
    tls = ssl.create_default_context(cafile=options.ca) if options.ca else None
    crowd = Crowd(Target("127.0.0.1", options.port, tls, "localhost" if tls else None), timeout_s=10)
    if options.stay:
        await crowd.join(options.stay)
        print(crowd.harm or "ready", flush=True)
    else:
        crowd.arrive(options.rate, VISIT_S)
        print("arriving", flush=True)
    await has_to_end.wait()
    await crowd.leave()
    print(crowd)
    print("harm:", json.dumps(crowd.harm if crowd.waits_s else {"nobody was accepted": 1}))


if __name__ == "__main__":
    asyncio.run(main())
