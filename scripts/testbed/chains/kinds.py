"""The chains of a run: the named ones, with one deviation each, and combinations that are made from a seed."""

import copy
import itertools
import random
import ssl
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial

from . import arrangements, der, deviations
from .arrangements import Arrangement, self_signed, shared
from .chain import Chain, ordinary
from .deviations import Role
from .extensions import Id, alt_names, general_name, with_sides_swapped
from .servers import BROKER_HOST


@dataclass(frozen=True)
class Place:
    name: str
    arrangement: Arrangement
    # In the path, where the device is 0.
    position: int
    is_rare: bool = False


PLACES = (
    Place("device", partial(ordinary, 0), 0),
    Place("intermediate", partial(ordinary, 1), 1),
    Place("root", partial(ordinary, 1), 2),
    Place("listed self-signed device", self_signed, 0, is_rare=True),
    Place("device that is listed alone", partial(shared, 0, "0", ""), 0, is_rare=True),
    Place("intermediate that is listed too", partial(shared, 1, "12", "1"), 1, is_rare=True),
    Place("intermediate that is listed alone", partial(shared, 1, "1", ""), 1, is_rare=True),
    Place("root without intermediates", partial(ordinary, 0), 1, is_rare=True),
    Place("root above a listed intermediate", partial(shared, 1, "12", ""), 2, is_rare=True),
)


def named() -> Iterator[Chain]:
    for group in (*arrangements.GROUPS, arrangements.COMBINATIONS):
        for name, arrangement in group.items():
            yield replace(arrangement(), name=name)
    for name, arrangement in arrangements.SHARINGS.items():
        yield _with_tls_1_2(replace(arrangement(), name=name))
    for deviation, place in itertools.product(itertools.chain(*deviations.GROUPS), PLACES):
        if _role(place.position) in deviation.role and (deviation.is_everywhere or not place.is_rare):
            chain = replace(place.arrangement(), name=f"{place.name}: {deviation.name}")
            deviation.apply(chain, chain.path[place.position])
            yield chain
            if deviation.affects_handshake and place.position == 0:
                yield _with_tls_1_2(chain)


def controls() -> list[Chain]:
    """Returns a good chain and a bad one, which show that the servers work even if the seeds are few."""
    return [replace(ordinary(1), name="control: an ordinary chain"), replace(shared(1, "2", ""), name="control: no intermediate is sent")]


def generate(seed: int) -> Chain:
    dice = random.Random(seed)
    # Half of the chains are related in an ordinary way.
    group = arrangements.SHARINGS if dice.random() < 0.5 else dice.choice(arrangements.GROUPS)
    name, arrangement = dice.choice(list(group.items()))
    chain = arrangement()
    parts = [f"seed {seed}: {name}"]
    for _ in range(dice.choice((1, 2, 2, 3))):
        position = dice.randrange(len(chain.path))
        deviation = dice.choice([each for each in dice.choice(deviations.GROUPS) if _role(position) in each.role])
        deviation.apply(chain, chain.path[position])
        parts.append(f"at {position}: {deviation.name}")
    if len(chain.sent) > 1 and dice.random() < 0.25:
        dice.shuffle(chain.sent)
        parts.append("sent in another order")
    chain.name = "; ".join(parts)
    return _with_tls_1_2(chain) if dice.random() < 0.5 else chain


def of_broker(original: Chain) -> Chain:
    """Returns the same chain for a broker: what allowed clients allows servers, and the other way round."""
    chain = replace(copy.deepcopy(original), name=f"{original.name}; of a broker", is_of_broker=True)
    for certificate in {*chain.path, *chain.listed, *chain.sent}:
        certificate.extensions = [with_sides_swapped(each) for each in certificate.extensions]
    # An address as its name leaves the constraints on the other kinds of names as they were.
    names = chain.device.extension(Id.ALT_NAME)
    if not names:
        chain.device.put(alt_names(f"IP:{BROKER_HOST}"))
    elif names.value != der.NULL:
        more = replace(names, value=der.sequence(names.value[2:], general_name(f"IP:{BROKER_HOST}")))
        chain.device.extensions = [more if each == names else each for each in chain.device.extensions]
    return chain


def _with_tls_1_2(chain: Chain) -> Chain:
    return replace(chain, name=f"{chain.name}; TLS 1.2", tls=ssl.TLSVersion.TLSv1_2)


def _role(position: int) -> Role:
    return Role.CA if position else Role.DEVICE
