"""Makes a script, or a device, from a seed.

A script is a row of episodes. Each has an event, arrivals around it, and checks. It ends with all brokers and instances in service, so
episodes can follow each other in any order. To add a kind of event, write a method and list it in `_Generator.episode`.
"""

import dataclasses
import math
import random

from .mqtt import Version
from .script import (
    Arrive,
    Check,
    ClientKind,
    KillBroker,
    KillInstance,
    Layout,
    Leave,
    Pause,
    Reload,
    Script,
    SetDrained,
    SetWeight,
    StallBroker,
    StartBroker,
    StartInstance,
    Step,
)
from .stream import Transport

# Both tiers probe every 2 s and, after one success, again after 0.5 s. With jitter they have a broker back within 2.75 s.
BROKER_BACK_S = 3.5
# The longest outlasts tidegate's `connack_timeout`. A broker still closes no client for it: 1.5 keep-alives leave 9 s after a ping is due.
STALLS_S = (0.3, 1.0, 2.5, 6.0)
KEEP_ALIVES_S = (15, 60, 1200)
RETRIES_S = (0.2, 0.5, 1.0)
# What a check or a command takes, to estimate the length of a script.
STEP_S = 0.6
# Beyond this, half of the clients leave before the next episode. It bounds CPU time and open files.
CLIENTS_MAX = 1500
# The addresses of most devices. An operator who closes clients by address closes these.
TARGETS = "127.3.0.0/24"


def generate(seed: int, seconds: float) -> Script:
    """Returns a script that takes about `seconds`. A longer one of the same seed begins like the shorter one."""
    generator = _Generator(random.Random(seed))
    generator.opening()
    while duration_s(generator.steps) < seconds:
        generator.episode()
    return Script(generator.layout, (*generator.steps, Pause(1.0), Check("the end", is_last=True)))


def generate_device(rng: random.Random, hold_s: int) -> ClientKind:
    """Returns a client with any mix of the traits that matter to a planned close."""

    def chance(percent: int) -> bool:
        return rng.randrange(100) < percent

    version = rng.choice((Version.V3_1, Version.V3_1_1, Version.V3_1_1, Version.V5, Version.V5, Version.V5))
    has_will, talks, keeps_session = chance(85), chance(50), chance(35)
    will_delay_s = rng.choice((0, 0, 1, hold_s)) if has_will and version == Version.V5 else 0
    return ClientKind(
        has_will,
        # The shortest runs out within a hold.
        keep_alive_s=rng.choice((0, 2, 15, 60)),
        retry_s=0.2,
        talks=talks,
        version=version,
        transport=rng.choice((Transport.TCP, Transport.TLS, *Transport)),
        source=f"127.3.{0 if chance(85) else 1}.{rng.randint(1, 250)}",
        retains=chance(70),
        will_delay_s=will_delay_s,
        keeps_session=keeps_session,
        # A session that is never resumed would only collect messages.
        changes_id=chance(30) and not keeps_session,
        changes_password=chance(15),
        # mosquitto keeps a clean session in its share group until the will is published.
        shares=chance(40) and talks and (keeps_session or not will_delay_s),
        qos=rng.randint(0, 2) if talks else 1,
        away_s=rng.choice((0.0, 0.0, 0.1, hold_s / 4, hold_s / 2, hold_s / 2, hold_s + 1.0, math.inf)),
        lingers_s=rng.choice((0.0, 0.0, 0.0, 1.5)),
    )


def duration_s(steps: list[Step]) -> float:
    """Estimates how long the steps take."""
    return sum(_step_s(step) for step in steps)


def _step_s(step: Step) -> float:
    match step:
        case Pause(seconds) | StallBroker(_, seconds):
            return seconds
        case Arrive():
            return step.over_s
        case _:
            return STEP_S


class _Generator:
    def __init__(self, rng: random.Random) -> None:
        self.rng = rng
        self.instances = tuple(range(rng.randint(1, 5)))
        self.brokers = tuple(range(rng.randint(2, 4)))
        is_weighted = rng.random() < 0.3
        self.layout = Layout(len(self.instances), tuple(rng.randint(1, 3) if is_weighted else 1 for _ in self.brokers))
        self.steps: list[Step] = []
        # An upper bound.
        self.clients = 0

    def opening(self) -> None:
        """Connects the clients that later events can harm."""
        self.lot(self.rng.randint(100, 600), self.instances)
        self.steps.append(Arrive(self.rng.randint(6, 15), self.instances, dataclasses.replace(self.kind(), talks=True)))
        if self.rng.random() < 0.5:
            self.steps.append(Arrive(self.rng.randint(1, 2), self.instances, dataclasses.replace(self.kind(), reads_slowly=True)))
        self.steps.append(Check("first clients"))

    def episode(self) -> None:
        if self.clients > CLIENTS_MAX:
            self.leave(50, self.brokers)
        episodes = [self.more_clients, self.departures, self.broker_restart, self.broker_stall, self.instance_restart]
        self.rng.choice([*episodes, self.drain, self.new_weight, self.reload])()

    def more_clients(self) -> None:
        self.arrivals("more clients")

    def departures(self) -> None:
        self.leave(self.rng.choice((10, 50, 90)), self.some(self.brokers))
        self.arrivals("clients after departures")

    def broker_restart(self) -> None:
        broker = self.rng.choice(self.brokers)
        self.maybe_lot_under_way()
        self.steps += [KillBroker(broker), Check(f"broker {broker} killed"), StartBroker(broker), Pause(BROKER_BACK_S)]
        self.arrivals(f"broker {broker} back")

    def broker_stall(self) -> None:
        stall = StallBroker(self.rng.choice(self.brokers), self.rng.choice(STALLS_S))
        self.steps.append(stall)
        self.arrivals(f"broker {stall.broker} stalled {stall.seconds} s")
        self.arrivals("clients after the stall")

    def instance_restart(self) -> None:
        instance = self.rng.choice(self.instances)
        self.maybe_lot_under_way()
        self.steps.append(KillInstance(instance))
        self.steps.append(Check(f"instance {instance} killed") if len(self.instances) > 1 else Pause(0.5))
        self.steps.append(StartInstance(instance))
        self.arrivals(f"instance {instance} back")

    def drain(self) -> None:
        broker = self.rng.choice(self.brokers)
        self.steps.append(SetDrained(broker, True))
        self.arrivals(f"broker {broker} drained")
        self.steps.append(SetDrained(broker, False))
        self.arrivals(f"broker {broker} undrained")

    def new_weight(self) -> None:
        step = SetWeight(self.rng.choice(self.brokers), self.rng.randint(1, 4))
        self.steps.append(step)
        self.arrivals(f"weight {step.weight} for broker {step.broker}")

    def reload(self) -> None:
        self.steps.append(Reload())
        self.arrivals("reload")

    def arrivals(self, after: str) -> None:
        """Adds lots in one of the ways in which DNS can spread clients, and a check."""
        count = self.rng.choice((self.rng.randint(1, 30), self.rng.randint(30, 300), self.rng.randint(200, 700)))
        if self.rng.random() < 0.5:
            # Resolvers that cache one order of the addresses send clients to one instance after the other.
            targets: list[tuple[int, ...]] = [(instance,) for instance in self.rng.sample(self.instances, len(self.instances))]
        else:
            targets = [self.some(self.instances) for _ in range(self.rng.randint(1, 3))]
        pause_s = self.rng.choice((0.0, 0.02, 0.2, 0.5))
        for index, target in enumerate(targets):
            if index and pause_s:
                self.steps.append(Pause(pause_s))
            self.lot(max(1, count // len(targets)), target, over_s=self.rng.choice((0.0, 0.0, 0.0, 0.5)))
        self.steps.append(Check(after))

    def maybe_lot_under_way(self) -> None:
        if self.rng.random() < 0.5:
            self.lot(self.rng.randint(20, 200), self.instances, over_s=0.6)
            self.steps.append(Pause(0.3))

    def lot(self, count: int, instances: tuple[int, ...], over_s: float = 0.0) -> None:
        self.clients += count
        self.steps.append(Arrive(count, instances, self.kind(), over_s))

    def leave(self, percent: int, brokers: tuple[int, ...]) -> None:
        if brokers == self.brokers:
            self.clients -= self.clients * percent // 100
        self.steps += [Leave(percent, brokers, is_orderly=self.rng.random() < 0.5), Pause(0.3), Check("departures")]

    def kind(self) -> ClientKind:
        return ClientKind(self.rng.random() < 0.6, self.rng.choice(KEEP_ALIVES_S), self.rng.choice(RETRIES_S))

    def some(self, items: tuple[int, ...]) -> tuple[int, ...]:
        """Returns one, some or all of the items."""
        count = self.rng.choice((1, self.rng.randint(1, len(items)), len(items)))
        return tuple(sorted(self.rng.sample(items, count)))
