"""Plays the steps of a script at one site, and measures its outcomes at each check."""

import asyncio
import time
from typing import assert_never

from .balance import Balance, Diverted
from .client import Client
from .cluster import ClusterSite
from .contention import SAMPLE_S, ContentionMeter
from .ledger import Attempt
from .measure import count_logins, diversion, largest_burst, wait_of
from .outcomes import SILENT_AFTER_S, Outcomes, Stall, Wait
from .process import until
from .script import (
    Arrive,
    Check,
    KillBroker,
    KillInstance,
    Leave,
    Pause,
    Reload,
    ResumeListener,
    SetDrained,
    SetLogins,
    SetWeight,
    StallBroker,
    StartBroker,
    StartInstance,
    Step,
    SuspendListener,
)

# A check goes on as soon as all is well, so these only decide how long it takes to report that it is not.
CONNECTED_TIMEOUT_S = 15.0
DELIVERED_TIMEOUT_S = 5.0
# A message that comes late is not lost. After a closed window, TCP can take many seconds to go on.
CAUGHT_UP_TIMEOUT_S = 30.0


class Player:
    def __init__(self, site: ClusterSite, meter: ContentionMeter) -> None:
        self._site, self._meter = site, meter
        # One for each check so far.
        self.outcomes: list[Outcomes] = []
        # When all clients would be in behind a perfect balancer.
        self._settled_at = 0.0
        self._outage_began = self._outage_s = 0.0
        # Since the previous check.
        self._stall: StallBroker | None = None
        self._killed_part = 0.0
        # As of the previous check.
        self._checked_at = 0.0
        self._connected: set[Attempt | None] = set()
        self._wrong_presence: set[str] = set()
        self._acknowledged = 0

    async def play(self, step: Step) -> None:
        site = self._site
        match step:
            case Arrive():
                site.arrive(step)
                logins_s = site.logins.seconds * (step.count if site.logins.is_queue else 1)
                self._settled_at = max(self._settled_at, time.monotonic() + step.over_s + logins_s)
            case Leave():
                site.leave(step)
            case Pause(seconds):
                await asyncio.sleep(seconds)
            case KillBroker(broker):
                weights = self._balance().weights
                self._killed_part = weights[broker] / sum(weights)
                site.kill_broker(broker)
            case StartBroker(broker):
                await site.start_broker(broker)
            case StallBroker(broker, seconds):
                site.nodes[broker].stall(seconds)
                self._stall, self._settled_at = step, max(self._settled_at, time.monotonic() + seconds)
            case SuspendListener(broker, is_queue_full):
                site.nodes[broker].suspend_listener(is_queue_full)
            case ResumeListener(broker):
                site.nodes[broker].start()
            case SetLogins():
                site.logins = step
            case KillInstance(instance):
                site.kill_instance(instance)
                self._outage_began = time.monotonic()
            case StartInstance(instance):
                is_outage = not site.tier.running
                await site.tier.start(instance)
                if is_outage:
                    # A client may have tried just before the instance listens.
                    self._outage_s += time.monotonic() - self._outage_began + max(client.kind.retry_s for client in site.clients)
            case SetDrained(broker, is_drained):
                await site.tier.set_drained(broker, is_drained)
            case SetWeight(broker, weight):
                await site.tier.set_weight(broker, weight)
            case Reload():
                await site.tier.reload()
            case Check():
                await self._settle(step)
                self.outcomes.append(self._measure(step))
            case _:
                assert_never(step)

    async def _settle(self, check: Check) -> None:
        site = self._site
        await asyncio.sleep(max(node.wakes_at for node in site.nodes) - time.monotonic())
        if check.is_last:
            for client in site.clients:
                client.is_talking = client.is_reading_slowly = False
            await until(lambda: site.ledger.in_flight() == 0, CAUGHT_UP_TIMEOUT_S)
        deadline = max(self._settled_at, time.monotonic()) + CONNECTED_TIMEOUT_S
        while await until(self._are_all_in, deadline - time.monotonic(), interval_s=0.1):
            # The last login may have thrown out a client, whose node has yet to notice. The meter needs a sample after the last wait.
            await asyncio.sleep(2 * SAMPLE_S)
            if self._are_all_in():
                break
        await until(lambda: site.wrong_presence() <= self._wrong_presence, DELIVERED_TIMEOUT_S)

    def _are_all_in(self) -> bool:
        """Whether all clients are connected, and no login is under way that could throw one out."""
        site = self._site
        return (
            site.absent() == 0
            and all(login.answer for attempt in site.ledger.attempts for login in attempt.logins)
            and not any(client.attempt and client.attempt.is_taken_over for client in site.clients if not client.has_left)
        )

    def _measure(self, check: Check) -> Outcomes:
        site, ledger, since = self._site, self._site.ledger, self._checked_at
        acknowledged = sum(delivery.is_acknowledged for delivery in ledger.deliveries)
        wrong_presence = site.wrong_presence()
        dropped = [attempt for attempt in ledger.attempts if attempt.is_dropped and (attempt.ended_at or 0.0) > since]
        thrown_out = sum(attempt.is_taken_over for attempt in dropped)
        entries = self._entries()
        outcomes = Outcomes(
            self._balance(),
            self._diverted(),
            messages_acknowledged=acknowledged - self._acknowledged,
            messages_lost=ledger.undelivered() if check.is_last else 0,
            wrong_presence=len(wrong_presence - self._wrong_presence),
            thrown_out=thrown_out,
            dropped=len(dropped) - thrown_out,
            absent=site.absent(),
            logins=count_logins(ledger.attempts, since),
            clients_with_wrong_password=sum(client.kind.has_wrong_password and bool(self._attempts(client)) for client in site.clients),
            waits=[self._wait(client, attempt) for client, attempt in entries.items()],
            bursts=[largest_burst(each for each in entries.values() if each.broker == node.number) for node in site.nodes],
            stall=self._measure_stall(self._stall) if self._stall else None,
            outage_s=self._outage_s,
            killed_part=self._killed_part,
        )
        self._connected = {client.attempt for client in site.clients if client.broker is not None}
        self._wrong_presence, self._acknowledged = wrong_presence, acknowledged
        self._checked_at, self._outage_s, self._stall, self._killed_part = time.monotonic(), 0.0, None, 0.0
        return outcomes

    def _attempts(self, client: Client) -> list[Attempt]:
        """Returns those that it has begun since the previous check."""
        return [attempt for attempt in client.attempts if attempt.opened_at > self._checked_at]

    def _entries(self) -> dict[Client, Attempt]:
        """Returns the first attempt of each client that was accepted since the previous check.

        A later one follows a takeover or a kill. Its short wait would improve the percentiles of the site that throws more clients out.
        """
        return {
            client: attempt
            for client in self._site.clients
            for attempt in reversed(client.attempts)
            if attempt.accepted_at is not None and attempt.accepted_at > self._checked_at
        }

    def _wait(self, client: Client, accepted: Attempt) -> Wait:
        attempts = client.attempts[: client.attempts.index(accepted) + 1]
        return wait_of(attempts, client.kind, self._meter.lag_s, self._meter.longest_pause_s)

    def _balance(self) -> Balance:
        site = self._site
        kept = [client.broker for client in site.clients if client.attempt in self._connected]
        weights = [
            endpoint.weight if node.takes_connections and not endpoint.is_drained else 0
            for node, endpoint in zip(site.nodes, site.tier.endpoints, strict=True)
        ]
        return Balance(site.counts(), [kept.count(broker) for broker in range(len(weights))], weights)

    def _diverted(self) -> list[Diverted]:
        site = self._site
        silences = {
            node.number: [period for period in site.ledger.silences(node.number, SILENT_AFTER_S) if period[1] > self._checked_at]
            for node in site.nodes
        }
        new = [attempts for client in site.clients if client.broker is not None and (attempts := self._attempts(client))]
        return [diverted for attempts in new if (diverted := diversion(attempts, silences, self._meter.lag_s))]

    def _measure_stall(self, stall: StallBroker) -> Stall:
        site = self._site
        wakes_at = site.nodes[stall.broker].wakes_at
        during = [(client, attempt) for client in site.clients for attempt in self._attempts(client) if attempt.opened_at < wakes_at]
        pause_s = max((client.kind.retry_s for client, attempt in during if attempt.is_given_up), default=0.0)
        received = sum(any(login.broker == stall.broker for login in attempt.logins) for _, attempt in during)
        return Stall(stall.broker, stall.seconds + pause_s, len(during), received)
