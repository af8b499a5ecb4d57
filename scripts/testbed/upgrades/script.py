"""The script of a seed. No I/O."""

import enum
import random
from dataclasses import dataclass

DEVICES, BROKERS, STEPS = 16, 3, 14
# A hold of the first length ends within its step. One of the second outlives the script, and its upgrades.
SHORT_HOLD_S, LONG_HOLD_S = 2, 600


class Action(enum.StrEnum):
    CONNECT = enum.auto()
    TALK = enum.auto()
    LEAVE = enum.auto()
    VANISH = enum.auto()
    KICK = enum.auto()
    KICK_RANGE = enum.auto()
    KICK_BROKER = enum.auto()
    BAN_ADDRESS = enum.auto()
    BAN_NAME = enum.auto()
    DRAIN = enum.auto()
    EMPTY = enum.auto()
    REVOKE = enum.auto()
    DENY = enum.auto()
    ROUTE = enum.auto()
    REMOVE_POOL = enum.auto()
    REMOVE_BROKER = enum.auto()
    RENAME_LISTENER = enum.auto()
    CRASH_BROKER = enum.auto()
    STOP = enum.auto()
    CRASH = enum.auto()
    # Only one of the tiers gets it.
    UPGRADE = enum.auto()


WEIGHTS = dict.fromkeys(Action, 2) | {Action.CONNECT: 10, Action.TALK: 4, Action.STOP: 1, Action.CRASH: 1, Action.UPGRADE: 0}


@dataclass(frozen=True)
class Step:
    """An action that sets something lifts it if it is set already. Each uses the numbers that it needs."""

    action: Action
    device: int = 0
    broker: int = 0
    instance: int = 0

    def __str__(self) -> str:
        return f"{self.action} (device {self.device}, broker {self.broker}, instance {self.instance})"


@dataclass(frozen=True)
class Script:
    # A single instance has no `[cluster]`.
    instances: int
    hold_s: int
    # No reload adds the limit: it would count the connections from before it only after an upgrade.
    limits_addresses: bool
    steps: tuple[Step, ...]

    def __str__(self) -> str:
        return f"{self.instances} instances, hold {self.hold_s} s: {' '.join(step.action for step in self.steps)}"


def generate(seed: int) -> Script:
    chance = random.Random(seed)
    instances = chance.choice([1, 2, 2])

    def step(action: Action) -> Step:
        return Step(action, chance.randrange(DEVICES), chance.randrange(BROKERS), chance.randrange(instances))

    steps = [step(action) for action in chance.choices(list(WEIGHTS), list(WEIGHTS.values()), k=STEPS)]
    # The first one comes early, so that most steps meet an old process.
    for last in [3, STEPS, STEPS][: chance.randint(1, 3)]:
        steps.insert(chance.randrange(last), step(Action.UPGRADE))
    hold_s = chance.choice([SHORT_HOLD_S, LONG_HOLD_S]) if seed % 4 == 0 else 0
    return Script(instances, hold_s, chance.random() < 0.25, (step(Action.CONNECT), *steps))
