"""The load on an instance that is reloaded or upgraded: clients that talk and clients that come and go, with and without TLS."""

import asyncio
import itertools
from dataclasses import dataclass
from typing import Self

from ..certificates import Authority
from ..crowd import Crowd
from ..mqtt import Version
from ..stream import Target
from .bed import LB, eventually

TALK_EVERY_S = 2.0
STAY_S = 1.0


def talkers(target: Target, name: str) -> Crowd:
    """Their client ids begin with the name."""
    return Crowd(target, version=Version.V3_1_1, ids=(f"{name}-{number}" for number in itertools.count()))


@dataclass
class Traffic:
    # The talking clients of each listener, and the new clients without TLS in a second.
    talkers_each: int
    per_second: int
    crowds: dict[str, Crowd]

    @classmethod
    async def begin(cls, ca: Authority, quick: bool) -> Self:
        talkers_each, per_second = (100, 50) if quick else (1000, 200)
        plain, secured = Target(LB), Target(LB, 8883, ca.client(), "localhost")
        talking = {"talking": talkers(plain, "plain"), "talking with TLS": talkers(secured, "secured")}
        await asyncio.gather(*(crowd.join(talkers_each, TALK_EVERY_S) for crowd in talking.values()))
        traffic = cls(talkers_each, per_second, talking | {"new": Crowd(plain), "new with TLS": Crowd(secured)})
        traffic.crowds["new"].arrive(per_second, STAY_S)
        traffic.crowds["new with TLS"].arrive(per_second / 10, STAY_S)
        return traffic

    async def goes_on(self) -> None:
        """Waits until each crowd has had another CONNACK or message."""

        def progress() -> list[int]:
            return [len(crowd.waits_s) + len(crowd.echoes_s) for crowd in self.crowds.values()]

        before = progress()
        await eventually(progress, lambda counts: all(now > then for now, then in zip(counts, before, strict=True)))

    async def harm(self) -> dict[str, dict[str, int]]:
        """Ends the traffic, and returns what went wrong."""
        await asyncio.gather(*(crowd.leave() for crowd in self.crowds.values()))
        for name, crowd in self.crowds.items():
            print(f"{name}: {crowd}")
        return {name: crowd.harm for name, crowd in self.crowds.items() if crowd.harm}
