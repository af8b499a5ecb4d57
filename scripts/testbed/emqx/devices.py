"""Devices with a persistent session, and the application that sends them numbered messages.

Of four devices, three use Paho and one gmqtt. Half speak MQTT 5.0, and half 3.1.1. A device that has lost its connection tries the next
address after a pause, and subscribes again. If it has a will, it then publishes "online" to the will's topic.
"""

import asyncio
import contextlib
import itertools
import logging
import random
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass

import gmqtt
import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

from ..acceptance.bed import eventually
from ..connection import Connection
from ..mqtt import Connect, Message, Version
from ..process import SETUP_TIMEOUT_S, until
from ..stream import Target
from .nodes import APPLICATION_PORT, PASSWORD, START_TIMEOUT_S, USER

# Also how long a device waits for a CONNACK.
KEEP_ALIVE_S = 10
PAUSE_S = (0.2, 0.6)
SESSION_EXPIRY_S = 3600
MESSAGES_PER_S = 4
# The codes of a CONNACK for "bad user name or password" and "not authorized", in MQTT 3.1.1 and 5.0.
DENIALS = (4, 5, 0x86, 0x87)
# A device whose login is accepted or denied later than this has waited in its balancer for a broker.
LATE_S = 1.5
ONLINE, OFFLINE = b"online", b"offline"

# It logs each refused connection as an error.
logging.getLogger("gmqtt").setLevel(logging.CRITICAL)


@dataclass(frozen=True)
class Habits:
    """How the devices of a fleet and their application behave."""

    messages_per_s: int = MESSAGES_PER_S
    qos: int = 1
    user: str = USER
    pause_s: tuple[float, float] = PAUSE_S
    # Every so-manyth device has no will. A number that shares no factor with 24 meets both libraries and versions, and all addresses.
    no_will_every: int | None = None
    # Each Paho device answers every so-manyth message with a report, which has QoS 1. gmqtt does not show a PUBACK.
    reports_every: int | None = None
    # Otherwise the devices begin at different addresses.
    stay_together: bool = False


@dataclass(frozen=True)
class Presence:
    """What the application has received from the devices."""

    # Of devices with a will.
    closes: int
    # Devices that have not got exactly one will for each close.
    with_other_wills: int
    marked_offline: int
    # Those that EMQX has acknowledged.
    reports: int
    lost_reports: int

    def __str__(self) -> str:
        return f"{self.closes} closes with a will, {self.marked_offline} marked offline, {self.lost_reports} of {self.reports} reports lost"


@dataclass(frozen=True)
class Counts:
    messages: int
    missed: int
    # A message counts once here, however many devices have missed it.
    distinct_missed: int
    devices_that_missed: int
    # By one device.
    most_missed: int
    wills: int
    lost_sessions: int
    reconnects: int

    @classmethod
    def of(cls, messages: int, missed: Sequence[set[int]], *, wills: int, lost_sessions: int, reconnects: int) -> "Counts":
        """`missed` has the numbers of the messages that each device has missed."""
        return cls(
            messages=messages,
            missed=sum(map(len, missed)),
            distinct_missed=len(set().union(*missed)),
            devices_that_missed=sum(map(bool, missed)),
            most_missed=max(map(len, missed)),
            wills=wills,
            lost_sessions=lost_sessions,
            reconnects=reconnects,
        )

    def __str__(self) -> str:
        harm = f"{self.reconnects} reconnects, {self.wills} wills, {self.lost_sessions} sessions lost"
        missed = f"{self.missed} of {self.messages} messages missed ({self.distinct_missed} distinct)"
        return f"{harm}, {missed} by {self.devices_that_missed} devices, up to {self.most_missed} each"


class _Gmqtt(gmqtt.Client):
    async def reconnect(self, delay: bool = False) -> None:
        """gmqtt would try the same address again, and has no setting against its first attempt."""


class Device:
    def __init__(self, fleet: str, number: int, targets: Sequence[Target], password: str, habits: Habits) -> None:
        self.id = f"{fleet}-{number}"
        self.will_topic, self.report_topic = f"wills/{fleet}/{number}", f"reports/{fleet}/{number}"
        self.has_will = not habits.no_will_every or number % habits.no_will_every != 0
        self.received: set[int] = set()
        self.acknowledged_reports: set[int] = set()
        self.uses_tls = False
        self.is_connected = False
        self.connects = 0
        self.denials = 0
        self.late_answers = 0
        self.lost_sessions = 0
        # On the monotonic clock.
        self.accepted_at = 0.0
        self._attempted_at = 0.0
        self._number, self._habits = number, habits
        self._topic = f"news/{fleet}"
        self._reports = itertools.count()
        self._uses_gmqtt = number % 4 == 3
        self._version = Version.V5 if number // 4 % 2 else Version.V3_1_1
        self._targets = itertools.islice(itertools.cycle(targets), 0 if habits.stay_together else number % len(targets), None)
        self._password = password
        self._has_subscribed = False

    async def run(self, before_return: Callable[["Device"], Awaitable[None]]) -> None:
        for target in self._targets:
            self.uses_tls = target.tls is not None
            self._attempted_at = time.monotonic()
            with contextlib.suppress(OSError):
                await (self._serve_gmqtt(target) if self._uses_gmqtt else self._serve_paho(target))
            was_connected, self.is_connected = self.is_connected, False
            await asyncio.sleep(random.uniform(*self._habits.pause_s))
            if was_connected:
                await before_return(self)

    def _on_connack(self, client: paho.Client | gmqtt.Client, code: int, is_session_present: bool) -> None:
        if code == 0 or code in DENIALS:
            self.late_answers += time.monotonic() - self._attempted_at > LATE_S
        if code:
            self.denials += code in DENIALS
            return
        self.connects += 1
        self.is_connected = True
        self.accepted_at = time.monotonic()
        if self._has_subscribed and not is_session_present:
            self.lost_sessions += 1
            self._has_subscribed = False
        # After a freeze, EMQX can report a session as present that lacks the subscription.
        client.subscribe(self._topic, qos=1)
        if self.has_will:
            client.publish(self.will_topic, ONLINE)

    def _on_suback(self, *_: object) -> None:
        self._has_subscribed = True

    async def _serve_paho(self, target: Target) -> None:
        """Returns when the connection has ended."""
        settings, session = {"clean_session": False}, {}
        if self._version == Version.V5:
            settings, session = {}, {"clean_start": False, "properties": Properties(PacketTypes.CONNECT)}
            session["properties"].SessionExpiryInterval = SESSION_EXPIRY_S
        client = paho.Client(
            paho.CallbackAPIVersion.VERSION2, self.id, protocol=self._version.value, reconnect_on_failure=False, **settings
        )
        client.username_pw_set(self._habits.user, self._password)
        if self.has_will:
            client.will_set(self.will_topic, OFFLINE, qos=1)
        if target.tls:
            client.tls_set_context(target.tls)
        client.on_connect = lambda client, _data, flags, code, _properties: self._on_connack(client, code.value, flags.session_present)
        client.on_subscribe = self._on_suback
        # By packet id.
        unacknowledged: dict[int, int] = {}

        def on_message(_client: paho.Client, _data: object, message: paho.MQTTMessage) -> None:
            number, every = int(message.payload), self._habits.reports_every
            self.received.add(number)
            if every and (number + self._number) % every == 0:
                report = next(self._reports)
                unacknowledged[client.publish(self.report_topic, str(report), qos=1).mid] = report

        def on_publish(_client: paho.Client, _data: object, packet_id: int, *_: object) -> None:
            if packet_id in unacknowledged:
                self.acknowledged_reports.add(unacknowledged.pop(packet_id))

        client.on_message, client.on_publish = on_message, on_publish

        def serve() -> None:
            with contextlib.suppress(OSError):
                client.connect(target.host, target.port, KEEP_ALIVE_S, **session)
                client.loop_forever()
            # The scenario may be over.
            with contextlib.suppress(RuntimeError):
                loop.call_soon_threadsafe(has_ended.set)

        loop, has_ended = asyncio.get_running_loop(), asyncio.Event()
        threading.Thread(target=serve, daemon=True).start()
        try:
            await has_ended.wait()
        except asyncio.CancelledError:
            client.disconnect()
            raise

    async def _serve_gmqtt(self, target: Target) -> None:
        """Returns when the connection has ended."""
        will = gmqtt.Message(self.will_topic, OFFLINE, qos=1) if self.has_will else None
        client = _Gmqtt(self.id, clean_session=False, will_message=will, session_expiry_interval=SESSION_EXPIRY_S)
        client.set_auth_credentials(self._habits.user, self._password)
        has_ended = asyncio.Event()
        client.on_connect = lambda client, flags, code, _properties: self._on_connack(client, code, bool(flags & 1))
        client.on_subscribe = self._on_suback
        client.on_message = lambda _client, _topic, payload, *_: self.received.add(int(payload))
        client.on_disconnect = lambda *_: has_ended.set()
        connecting = asyncio.create_task(client.connect(target.host, target.port, target.tls or False, KEEP_ALIVE_S, self._version.value))
        try:
            await asyncio.wait_for(connecting, KEEP_ALIVE_S)
            await has_ended.wait()
        except gmqtt.MQTTConnectError as refusal:
            self._on_connack(client, refusal._code, is_session_present=False)
        finally:
            await client.disconnect()


class Fleet:
    """The application connects to the node at `node_host`. It counts no will and sends no message while that node is down."""

    def __init__(self, targets: Sequence[Target], node_host: str, habits: Habits) -> None:
        # Sessions outlive a scenario.
        self.name = uuid.uuid4().hex[:12]
        self.devices: list[Device] = []
        # The payloads that the application has received, by topic.
        self.inbox: defaultdict[str, list[bytes]] = defaultdict(list)
        # Called for a device that has lost its connection, at the end of its pause.
        self.before_return: Callable[[Device], Awaitable[None]] = lambda _: asyncio.sleep(0)
        self._targets, self._habits = targets, habits
        self._numbers = itertools.count()
        self._is_silent = False
        self._published = 0
        self._acknowledged: set[int] = set()
        self._application: Connection | None = None
        self._tasks = [asyncio.create_task(self._listen(node_host)), asyncio.create_task(self._publish())]

    @property
    def wills(self) -> int:
        return sum(payloads.count(OFFLINE) for payloads in self.inbox.values())

    @contextlib.contextmanager
    def silent(self) -> Iterator[None]:
        """The application sends nothing meanwhile."""
        self._is_silent = True
        try:
            yield
        finally:
            self._is_silent = False

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    def add(self, count: int, password: str = PASSWORD) -> list[Device]:
        """Starts more devices, and does not wait for them. Those with a wrong password are left out of all counts."""
        added = [Device(self.name, next(self._numbers), self._targets, password, self._habits) for _ in range(count)]
        self._tasks += [asyncio.create_task(device.run(lambda device: self.before_return(device))) for device in added]
        if password == PASSWORD:
            self.devices += added
        return added

    async def join(self, count: int) -> list[Device]:
        added = self.add(count)
        await self.until_served()
        return added

    async def until_served(self) -> None:
        """Waits until each device has a new message. EMQX keeps their order, so the earlier ones have then arrived or are lost."""
        first = self._published

        def unserved() -> list[str]:
            for task in self._tasks:
                if task.done():
                    task.result()
            return [device.id for device in self.devices if device.received.isdisjoint(range(first, self._published))]

        await eventually(unserved, lambda ids: not ids, START_TIMEOUT_S)

    async def counts(self, devices: Sequence[Device] | None = None) -> Counts:
        """Returns what has happened so far, once all devices are served. The wills are always those of the whole fleet."""
        acknowledged = set(self._acknowledged)
        await self.until_served()
        devices = self.devices if devices is None else devices
        due, missed = 0, []
        for device in devices:
            received = device.received.copy()
            first = min(received)
            own = {number for number in acknowledged if number >= first}
            due += len(own)
            missed.append(own - received)
        return Counts.of(
            due,
            missed,
            wills=self.wills,
            lost_sessions=sum(device.lost_sessions for device in devices),
            reconnects=sum(device.connects - 1 for device in devices),
        )

    async def presence(self) -> Presence:
        """Call it when all devices are served. It gives their last messages time to reach the application."""
        with_will = [device for device in self.devices if device.has_will]
        reports = {device.report_topic: device.acknowledged_reports.copy() for device in self.devices}

        def marked_offline() -> int:
            return sum(self.inbox[device.will_topic][-1:] == [OFFLINE] for device in with_will)

        def lost_reports() -> int:
            return sum(len(numbers - set(map(int, self.inbox[topic]))) for topic, numbers in reports.items())

        await until(lambda: marked_offline() == lost_reports() == 0, SETUP_TIMEOUT_S, interval_s=0.5)
        return Presence(
            closes=sum(device.connects - 1 for device in with_will),
            with_other_wills=sum(self.inbox[device.will_topic].count(OFFLINE) != device.connects - 1 for device in with_will),
            marked_offline=marked_offline(),
            reports=sum(map(len, reports.values())),
            lost_reports=lost_reports(),
        )

    async def _listen(self, node_host: str) -> None:
        fields = Connect(f"application-{self.name}", keep_alive_s=60)
        while True:
            with contextlib.suppress(OSError):
                async with asyncio.timeout(KEEP_ALIVE_S):
                    connection = await Connection.open(await Target(node_host, APPLICATION_PORT).open(), fields)
                with contextlib.closing(connection):
                    # With QoS 1, EMQX would drop reports whenever this process is slow to acknowledge them.
                    connection.subscribe(f"reports/{self.name}/#", 0)
                    connection.subscribe(f"wills/{self.name}/#", 1, lambda: setattr(self, "_application", connection))
                    async for message in connection.messages():
                        self.inbox[message.topic].append(message.payload)
            self._application = None
            await asyncio.sleep(PAUSE_S[0])

    async def _publish(self) -> None:
        while True:
            if self._application and not self._is_silent:
                number = self._published
                message = Message(f"news/{self.name}", str(number).encode(), self._habits.qos)
                if message.qos:
                    self._application.publish(message, lambda number=number: self._acknowledged.add(number))
                else:
                    self._application.publish(message)
                    self._acknowledged.add(number)
                self._published += 1
            await asyncio.sleep(1 / self._habits.messages_per_s)
