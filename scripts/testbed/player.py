"""Plays the steps of a script at one site, and measures its outcomes at each check."""

import asyncio
import time
from typing import assert_never

from .ledger import Attempt
from .outcomes import Balance, Outcomes
from .process import until
from .script import (
    Arrive,
    Check,
    KillBroker,
    KillInstance,
    Leave,
    Pause,
    Reload,
    SetDrained,
    SetWeight,
    StallBroker,
    StartBroker,
    StartInstance,
    Step,
)
from .site import Site
from .tier import Tier

# A check goes on as soon as all is well, so these only decide how long it takes to report that it is not.
CONNECTED_TIMEOUT_S = 15.0
DELIVERED_TIMEOUT_S = 5.0
# A message that comes late is not lost. After a closed window, TCP can take many seconds to go on.
CAUGHT_UP_TIMEOUT_S = 30.0
# The default of tidegate's `connack_timeout`.
MOVED_AFTER_S = 5.0


class Player:
    def __init__(self, site: Site[Tier]) -> None:
        self._site = site
        # One for each check so far.
        self.outcomes: list[Outcomes] = []
        self._stall_end = self._outage_began = self._outage_s = 0.0
        # The broker that has stalled since the previous check.
        self._stalled: int | None = None
        # As of the previous check.
        self._connected: set[Attempt | None] = set()
        self._wrong_presence: set[str] = set()
        self._acknowledged = self._dropped = self._waits = 0

    async def play(self, step: Step) -> None:
        site = self._site
        match step:
            case Arrive():
                site.arrive(step)
            case Leave():
                site.leave(step)
            case Pause(seconds):
                await asyncio.sleep(seconds)
            case KillBroker(broker):
                site.kill_broker(broker)
            case StartBroker(broker):
                await site.start_broker(broker)
            case StallBroker(broker, seconds):
                site.brokers[broker].stall(seconds)
                self._stalled, self._stall_end = broker, time.monotonic() + seconds
                self._outage_s += seconds
            case KillInstance(instance):
                site.kill_instance(instance)
                self._outage_began = time.monotonic()
            case StartInstance(instance):
                if not site.tier.running:
                    # A client may have tried just before the instance listens.
                    self._outage_s += time.monotonic() - self._outage_began + max(client.kind.retry_s for client in site.clients)
                await site.tier.start(instance)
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
        await asyncio.sleep(self._stall_end - time.monotonic())
        if check.is_last:
            for client in site.clients:
                client.is_talking = client.is_reading_slowly = False
            await until(lambda: site.ledger.in_flight() == 0, CAUGHT_UP_TIMEOUT_S)
        await until(lambda: site.absent() == 0, CONNECTED_TIMEOUT_S)
        await until(lambda: len(self._moved()) == len(self._served_late()), DELIVERED_TIMEOUT_S)
        await until(lambda: site.absent() == 0 and site.wrong_presence() <= self._wrong_presence, DELIVERED_TIMEOUT_S)

    def _measure(self, check: Check) -> Outcomes:
        site, ledger = self._site, self._site.ledger
        acknowledged = sum(delivery.is_acknowledged for delivery in ledger.deliveries)
        wrong_presence, dropped = site.wrong_presence(), ledger.dropped()
        outcomes = Outcomes(
            self._balance(),
            messages_acknowledged=acknowledged - self._acknowledged,
            messages_lost=ledger.undelivered() if check.is_last else 0,
            wrong_presence=len(wrong_presence - self._wrong_presence),
            dropped=dropped - self._dropped,
            absent=site.absent(),
            longest_wait_s=max(ledger.waits_s[self._waits :], default=0.0),
            outage_s=self._outage_s,
        )
        self._connected = {client.attempt for client in site.clients if client.broker is not None}
        self._wrong_presence, self._acknowledged, self._dropped = wrong_presence, acknowledged, dropped
        self._waits, self._outage_s, self._stalled = len(ledger.waits_s), 0.0, None
        return outcomes

    def _balance(self) -> Balance:
        site = self._site
        kept = [client.broker for client in site.clients if client.attempt in self._connected]
        weights = [
            endpoint.weight if broker in site.running_brokers and not endpoint.is_drained else 0
            for broker, endpoint in enumerate(site.tier.endpoints)
        ]
        return Balance(site.counts(), [kept.count(broker) for broker in range(len(weights))], weights, self._moved())

    def _served_late(self) -> dict[str, int]:
        """Returns, by client id, the brokers of the new connections that took `connack_timeout` and are not on the stalled broker."""
        return {
            client.id: client.broker
            for client in self._site.clients
            if self._stalled is not None
            and client.broker is not None
            and client.broker != self._stalled
            and client.attempt
            and client.attempt not in self._connected
            and client.attempt.wait_s >= MOVED_AFTER_S
        }

    def _moved(self) -> list[tuple[int, int]]:
        """See `Balance.moved`. A long wait is not enough: the stalled broker must have received the client's CONNECT."""
        if self._stalled is None:
            return []
        received = self._site.brokers[self._stalled].clients_since_stall()
        return [(self._stalled, broker) for client_id, broker in self._served_late().items() if client_id in received]
