"""The requests of open status pages, as src/admin/page/main.js makes them. Answers are received, but not parsed."""

import asyncio
import math
import re
import time

from ..instance import ADMIN_PORT
from ..process import SetupError

PAGES = 10
# By period in seconds: steps that follow each other, each with requests that are sent at once.
LOOPS = {
    2: [["status"], ["listeners", "drains", "bans", "name", "pools", "members"]],
    4: [["problems?tier"]],
    10: [
        [
            "closing?tier",
            "history?tier&span=1m&points=6",
            "history?tier&span=1h&points=360",
            "events?tier&limit=1000&since=1",
            "clients?tier&sort=connects&limit=100",
            "clients?tier&sort=bytes&limit=8",
        ]
    ],
}
# As in src/admin/page/api.js.
PATIENCE_S = 5


class Pages:
    """The pages are out of step with each other, evenly. So each second has all kinds of request."""

    def __init__(self, host: str) -> None:
        self._host = host
        # Connections are kept and used again, as in a browser.
        self._unused: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self._slowest_s = 0.0

    async def poll(self, after_s: float, seconds: float) -> float:
        """Makes the requests of a period that begins later. Returns the time of the slowest answer, in seconds."""
        turns = [
            (after_s + (number + 0.5) * period / PAGES, steps)
            for period, steps in LOOPS.items()
            for number in range(math.ceil(seconds * PAGES / period))
        ]
        try:
            await asyncio.wait_for(asyncio.gather(*(self._turn(*turn) for turn in turns)), seconds + PATIENCE_S)
        except (TimeoutError, asyncio.IncompleteReadError) as error:
            raise SetupError(f"a page got no answer: {error!r}") from error
        finally:
            for _, writer in self._unused:
                writer.close()
        return self._slowest_s

    async def _turn(self, delay_s: float, steps: list[list[str]]) -> None:
        await asyncio.sleep(delay_s)
        for paths in steps:
            await asyncio.gather(*map(self._get, paths))

    async def _get(self, path: str) -> None:
        began = time.monotonic()
        reader, writer = self._unused.pop() if self._unused else await asyncio.open_connection(self._host, ADMIN_PORT)
        writer.write(f"GET /api/v1/{path} HTTP/1.1\r\nHost: {self._host}\r\n\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if length := re.search(rb"(?i)content-length: (\d+)", head):
            await reader.readexactly(int(length[1]))
        else:
            while size := int(await reader.readline(), 16):
                await reader.readexactly(size + 2)
            await reader.readline()
        self._unused.append((reader, writer))
        self._slowest_s = max(self._slowest_s, time.monotonic() - began)
        status = head.split()[1].decode()
        # The page also asks for the tier's name if it has none.
        if status != "200" and (path, status) != ("name", "404"):
            raise SetupError(f"{path}: status {status}")
