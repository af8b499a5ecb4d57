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
    ResumeListener,
    Script,
    SetDrained,
    SetLogins,
    SetWeight,
    StallBroker,
    StartBroker,
    StartInstance,
    Step,
    SuspendListener,
    Zones,
)
from .stream import Transport

# Both tiers probe every 2 s and, after a success, every 0.5 s. With jitter, HAProxy has a broker back within 2.75 s. tidegate lets it
# answer for 3 s, and so needs up to 5.75 s.
BROKER_BACK_S = 6.5
# With a full listen queue, a check fails only by its timeout. HAProxy needs up to 9 s for three of them, and tidegate less.
BROKER_DOWN_S = 10.0
# After that time, a listener stays suspended for longer than tidegate's `on_down_grace` of 10 s.
BEYOND_GRACE_S = 13.0
# That takes as long as a whole script, and would crowd out the other episodes. So only the multiples of this seed have it.
SUSPENDING_SEED = 5
# Ranges, of which each is as likely as the others. After 5 s without an answer, tidegate sends later clients to other brokers.
STALLS_S = ((1.0, 5.0), (5.0, 12.0), (12.0, 30.0))
LOGINS_S = ((0.0, 5.0), (5.0, 8.0), (8.0, 12.0))
PATIENCES_S = (10.0, 30.0, 60.0)
# Only for lots that a busy machine connects in less time.
SHORT_PATIENCE_S = 4.0
IMPATIENT_BURST_MAX = 120
# No lot loses its patience within this time of its answer. A busy machine would decide for all its clients which of the two comes first.
MARGIN_S = 2.0
KEEP_ALIVES_S = (15, 60, 1200)
RETRIES_S = (0.2, 0.5, 1.0)
# What a check or a command takes, to estimate the length of a script.
STEP_S = 0.6
# Beyond this, half of the clients leave before the next episode. It bounds CPU time and open files, of which a client takes six.
CLIENTS_MAX = 1000
# The addresses of most devices. An operator who closes clients by address closes these.
TARGETS = "127.3.0.0/24"


def generate(seed: int, seconds: float) -> Script:
    """Returns a script that takes about `seconds`. A longer one of the same seed begins like the shorter one."""
    generator = _Generator(seed)
    generator.opening()
    while duration_s(generator.steps) < seconds:
        generator.episode()
    return Script(generator.layout, (*generator.steps, Pause(1.0), Check("the end", is_last=True)))


def hang() -> Script:
    """Returns a fixed script: one of three brokers hangs for 30 s, while 50 new clients a second arrive."""
    instances = (0, 1, 2)
    kind = ClientKind(has_will=True, patience_s=60.0)
    steps = (
        Arrive(300, instances, kind, over_s=1.0),
        Check("first clients"),
        StallBroker(0, 30.0),
        Arrive(1500, instances, kind, over_s=30.0),
        Check("broker 0 stalled 30 s", is_last=True),
    )
    return Script(Layout(len(instances), (1, 1, 1)), steps)


def suspend() -> Script:
    """Returns a fixed script: two of three brokers keep their clients and take no new ones, each in its own way."""
    instances = (0, 1)
    kind = ClientKind(has_will=True)
    steps = (
        Arrive(150, instances, kind, over_s=1.0),
        Arrive(12, instances, dataclasses.replace(kind, talks=True)),
        Check("first clients"),
        SuspendListener(0, is_queue_full=False),
        SuspendListener(1, is_queue_full=True),
        Pause(BROKER_DOWN_S),
        Arrive(60, instances, kind, over_s=1.0),
        Pause(BEYOND_GRACE_S),
        Check("brokers 0 and 1 take no connections"),
        ResumeListener(0),
        ResumeListener(1),
        Pause(BROKER_BACK_S),
        Arrive(150, instances, kind, over_s=1.0),
        Check("brokers 0 and 1 take connections", is_last=True),
    )
    return Script(Layout(len(instances), (1, 1, 1)), steps)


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
    now = settled = 0.0
    logins = SetLogins()
    for step in steps:
        match step:
            case Pause(seconds):
                now += seconds
            case StallBroker(_, seconds):
                settled = now + seconds
            case SetLogins():
                logins = step
            case Arrive():
                login_s = logins.seconds if logins.is_for_all or step.kind.is_slow_user else 0.0
                if logins.is_queue:
                    settled = max(settled, now) + login_s * step.count
                retries_s = (step.kind.attempts_max or 0) * step.kind.retry_s
                settled = max(settled, now + step.over_s + login_s + retries_s)
            case Check():
                now = max(now, settled) + STEP_S
            case _:
                now += STEP_S
    return now


def is_clear_of(kind: ClientKind, seconds: float) -> bool:
    """Whether a client whose attempts get no answer is in the middle of one after `seconds`, and neither gives up nor begins just then."""
    rounds, into_attempt_s = divmod(seconds, kind.patience_s + kind.retry_s)
    # A busy machine only delays the attempts, so the margin at their end can be smaller.
    return (not rounds or into_attempt_s >= MARGIN_S) and into_attempt_s <= kind.patience_s - MARGIN_S / 2


class _Generator:
    def __init__(self, seed: int) -> None:
        self.rng = rng = random.Random(seed)
        self.suspends = seed % SUSPENDING_SEED == 0
        self.instances = tuple(range(rng.randint(1, 5)))
        self.brokers = tuple(range(rng.randint(2, 4)))
        is_weighted = rng.random() < 0.3
        weights = tuple(rng.randint(1, 3) if is_weighted else 1 for _ in self.brokers)
        self.layout = Layout(len(self.instances), weights, zones=self.zones() if rng.random() < 0.25 else None)
        self.steps: list[Step] = []
        # An upper bound.
        self.clients = 0

    def zones(self) -> Zones:
        """Every zone has a broker, but not always an instance."""
        count = self.rng.randint(2, min(3, len(self.brokers)))
        return Zones(tuple(self.rng.randrange(count) for _ in self.instances), tuple(broker % count for broker in self.brokers))

    def opening(self) -> None:
        """Connects the clients that later events can harm."""
        self.lot(self.rng.randint(100, 600), self.instances)
        self.steps.append(Arrive(self.rng.randint(6, 15), self.instances, dataclasses.replace(self.kind(), talks=True)))
        if self.rng.random() < 0.5:
            self.steps.append(Arrive(self.rng.randint(1, 2), self.instances, dataclasses.replace(self.kind(), reads_slowly=True)))
        self.steps.append(Check("first clients"))

    def episode(self) -> None:
        while self.clients > CLIENTS_MAX:
            self.leave(50, self.brokers)
        if self.suspends and self.rng.random() < 0.4:
            self.suspended_listener()
            return
        of_clients = [self.more_clients, self.departures, self.wrong_passwords]
        faults = [self.broker_restart, self.instance_restart, self.broker_stall, self.broker_stall]
        of_logins = [self.slow_logins, self.slow_logins, self.logins_beyond_patience]
        orders = [self.drain, self.new_weight, self.reload]
        self.rng.choice([*of_clients, *faults, *of_logins, *orders])()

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
        """Clients arrive steadily, in bursts, or both. Those that lose their patience leave CONNECTs in the broker's sockets."""
        stall = StallBroker(self.rng.choice(self.brokers), self.seconds(STALLS_S))
        self.steps.append(stall)
        bursts = self.rng.randint(0, 2)
        if not bursts or self.rng.random() < 0.6:
            count = min(400, math.ceil(self.rng.choice((2, 10, 50)) * stall.seconds))
            self.lot(count, self.some(self.instances), over_s=stall.seconds, kind=self.maybe_impatient_kind())
        now = 0.0
        for _ in range(bursts):
            pause_s = self.rng.choice((0.0, round(self.rng.uniform(0, stall.seconds - 1 - now), 1)))
            if pause_s > 0:
                self.steps.append(Pause(pause_s))
                now += pause_s
            kind = self.maybe_impatient_kind()
            while not is_clear_of(kind, stall.seconds - now):
                kind = self.maybe_impatient_kind()
            count = self.rng.randint(10, IMPATIENT_BURST_MAX if kind.patience_s == SHORT_PATIENCE_S else 400 // bursts)
            self.lot(count, self.some(self.instances), kind=kind)
        self.steps.append(Check(f"broker {stall.broker} stalled {stall.seconds} s"))
        self.arrivals("clients after the stall")

    def suspended_listener(self) -> None:
        """Clients arrive when both tiers have noticed it. Before that, chance would decide who waits for a connect to time out."""
        broker = self.rng.choice(self.brokers)
        self.steps += [SuspendListener(broker, is_queue_full=self.rng.random() < 0.5), Pause(BROKER_DOWN_S)]
        self.lot(self.rng.randint(10, 200), self.some(self.instances), over_s=self.rng.choice((0.0, 2.0)))
        self.steps += [Pause(BEYOND_GRACE_S), Check(f"broker {broker} takes no connections"), ResumeListener(broker), Pause(BROKER_BACK_S)]
        self.arrivals(f"broker {broker} takes connections")

    def slow_logins(self) -> None:
        """Every client waits long enough for its login. The largest lots meet any limit on the unanswered CONNECTs of a broker."""
        seconds = self.seconds(LOGINS_S)
        count = self.rng.choice((self.rng.randint(10, 60), self.rng.randint(60, 300), self.rng.randint(200, 300) * len(self.brokers)))
        is_for_all, is_queue = self.rng.random() < 0.6, self.rng.random() < 0.35
        # In a queue, it is the last client of a burst that waits for so long.
        logins = SetLogins(round(seconds / count, 4) if is_queue else seconds, is_for_all, is_queue)
        patience_s = self.rng.choice([each for each in PATIENCES_S if each >= seconds + 2 * MARGIN_S])
        kind = dataclasses.replace(self.kind(), patience_s=patience_s, is_slow_user=not is_for_all)
        self.steps.append(logins)
        self.lot(count, self.some(self.instances), over_s=self.rng.choice((0.0, 0.0, 2.0, 7.0)), kind=kind)
        if not is_for_all:
            self.lot(self.rng.randint(10, 200), self.some(self.instances), over_s=round(seconds, 1))
        self.steps += [Check(f"logins of {seconds} s{' in a queue' if is_queue else ''}"), SetLogins()]

    def logins_beyond_patience(self) -> None:
        """The clients give up, and get in with their second attempt. Then their first login ends, and throws them out."""
        kind = dataclasses.replace(self.kind(), patience_s=SHORT_PATIENCE_S)
        seconds = round(self.rng.uniform(kind.patience_s + kind.retry_s + MARGIN_S, LOGINS_S[-1][1]), 1)
        self.steps.append(SetLogins(seconds))
        self.lot(self.rng.randint(10, IMPATIENT_BURST_MAX), self.some(self.instances), kind=kind)
        self.steps += [Pause(SHORT_PATIENCE_S - 1), SetLogins(), Check(f"logins of {seconds} s, given up")]

    def wrong_passwords(self) -> None:
        """Some devices try a wrong password again and again, while other clients arrive."""
        closes = self.rng.random() < 0.8
        kind = ClientKind(retry_s=self.rng.choice(RETRIES_S), has_wrong_password=True, attempts_max=self.rng.randint(3, 6))
        self.steps.append(SetLogins(closes_at_wrong_password=closes))
        self.steps.append(Arrive(self.rng.randint(1, 30), self.some(self.instances), kind, over_s=self.rng.choice((0.0, 1.0))))
        self.lot(self.rng.randint(10, 200), self.instances, over_s=3.0)
        self.steps += [Check(f"wrong passwords, {'closed' if closes else 'refused'}"), SetLogins()]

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

    def lot(self, count: int, instances: tuple[int, ...], over_s: float = 0.0, kind: ClientKind | None = None) -> None:
        self.clients += count
        self.steps.append(Arrive(count, instances, kind or self.kind(), over_s))

    def leave(self, percent: int, brokers: tuple[int, ...]) -> None:
        if brokers == self.brokers:
            self.clients -= self.clients * percent // 100
        self.steps += [Leave(percent, brokers, is_orderly=self.rng.random() < 0.5), Pause(0.3), Check("departures")]

    def kind(self) -> ClientKind:
        rng = self.rng
        return ClientKind(rng.random() < 0.6, rng.choice(KEEP_ALIVES_S), rng.choice(RETRIES_S), patience_s=rng.choice(PATIENCES_S))

    def maybe_impatient_kind(self) -> ClientKind:
        kind = self.kind()
        return dataclasses.replace(kind, patience_s=SHORT_PATIENCE_S) if self.rng.random() < 0.25 else kind

    def seconds(self, ranges: tuple[tuple[float, float], ...]) -> float:
        return round(self.rng.uniform(*self.rng.choice(ranges)), 1)

    def some(self, items: tuple[int, ...]) -> tuple[int, ...]:
        """Returns one, some or all of the items."""
        count = self.rng.choice((1, self.rng.randint(1, len(items)), len(items)))
        return tuple(sorted(self.rng.sample(items, count)))
