"""TLS clients of a balancer on loopback. Some connect first and keep talking, and then a storm comes at once. Prints JSON."""

import argparse
import asyncio
import asyncio.sslproto
import json
import math

from ..crowd import Crowd
from ..process import until
from ..stream import TLS_CONTEXT, Target, Transport

BALANCER = Target("127.0.0.1", Transport.TLS.value, TLS_CONTEXT)
PATIENCE_S = 60.0
# For so long after the storm, the balancer has to bear all clients that it has let in.
AFTERMATH_S = 3.0


async def play(residents: int, stormers: int) -> dict[str, object]:
    first, storm = Crowd(BALANCER), Crowd(BALANCER, timeout_s=PATIENCE_S)
    await first.join(residents, talks_every_s=1.0)
    if stormers:
        storm.arrive(per_second=math.inf, stay_s=10 * PATIENCE_S, count=stormers)
        await until(lambda: len(storm.waits_s) + storm.failures.total() == stormers, 2 * PATIENCE_S)
        await asyncio.sleep(AFTERMATH_S)
    await first.leave()
    return {
        "residents": len(first.waits_s),
        "harm to residents": first.harm,
        "stormers in": len(storm.waits_s),
        "stormers refused": storm.failures.total(),
        "stormers lost": storm.lost,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("residents", type=int)
    parser.add_argument("stormers", type=int)
    options = parser.parse_args()
    # asyncio would take a buffer of 256 KiB for each connection.
    asyncio.sslproto.SSLProtocol.max_size = 4096
    print(json.dumps(asyncio.run(play(options.residents, options.stormers))))


if __name__ == "__main__":
    main()
