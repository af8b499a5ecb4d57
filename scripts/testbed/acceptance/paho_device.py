"""A device of the Paho library, which has a will and comes back by itself, and the application that is connected to its broker."""

import contextlib
import itertools
import threading
import time
from collections.abc import Sequence
from typing import Self

import paho.mqtt.client as paho
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties
from paho.mqtt.reasoncodes import ReasonCode

from ..stream import WS_PATH, Transport
from .bed import Bed, eventually

PASSWORD = "secret"
# Firewall rules tell these apart from the connections of the instances.
DEVICE_SOURCE, APPLICATION_SOURCE = "127.0.0.3", "127.0.0.2"
RETRY_S = 0.2
KINDS = list(itertools.product((Transport.TCP, Transport.WS), (paho.MQTTv311, paho.MQTTv5)))


class Device:
    """Its name is also its user name. It subscribes to commands/NAME with QoS 0, and tries the hosts in turn. `number` chooses its kind."""

    def __init__(self, number: int, hosts: Sequence[str], keep_alive_s: int, keeps_session: bool, has_will: bool) -> None:
        self.name = f"meter-{number}"
        self.is_connected = self.is_subscribed = False
        # For each accepted login, whether the broker had the session.
        self.logins: list[bool] = []
        self.denials = 0
        self.received: list[str] = []
        # While this is clear, the device makes no new connection.
        self.may_connect = threading.Event()
        self.may_connect.set()
        self._has_ended = False

        transport, version = KINDS[number % len(KINDS)]
        self._options = {"port": transport.value, "keepalive": keep_alive_s, "bind_address": DEVICE_SOURCE}
        if version == paho.MQTTv5:
            properties = Properties(PacketTypes.CONNECT)
            properties.SessionExpiryInterval = 3600 if keeps_session else 0
            self._options |= {"clean_start": not keeps_session, "properties": properties}
        self._client = paho.Client(
            paho.CallbackAPIVersion.VERSION2,
            self.name,
            clean_session=None if version == paho.MQTTv5 else not keeps_session,
            protocol=version,
            transport="websockets" if transport.is_websocket else "tcp",
        )
        self._client.ws_set_options(WS_PATH)
        self._client.username_pw_set(self.name, PASSWORD)
        if has_will:
            self._client.will_set(f"wills/{self.name}", self.name)
        self._client.on_connect = self._on_connack
        self._client.on_subscribe = lambda *_: setattr(self, "is_subscribed", True)
        self._client.on_message = lambda _client, _data, message: self.received.append(message.payload.decode())
        self._thread = threading.Thread(target=self._run, args=(hosts,), daemon=True)
        self._thread.start()

    def end(self) -> None:
        self._has_ended = True
        self.may_connect.set()

    def _run(self, hosts: Sequence[str]) -> None:
        for host in itertools.cycle(hosts):
            self.may_connect.wait()
            if self._has_ended:
                return
            with contextlib.suppress(OSError, paho.WebsocketConnectionError):
                self._client.connect(host, **self._options)
                while not self._has_ended and self._client.loop(RETRY_S) == paho.MQTT_ERR_SUCCESS:
                    pass
            self.is_connected = False
            time.sleep(RETRY_S)

    def _on_connack(self, client: paho.Client, _data: object, flags: paho.ConnectFlags, reason: ReasonCode, _properties: object) -> None:
        if reason.is_failure:
            self.denials += 1
            return
        self.logins.append(flags.session_present)
        self.is_connected = True
        if not flags.session_present:
            client.subscribe(f"commands/{self.name}", 0)


async def connect_devices(
    bed: Bed, numbers: range, hosts: Sequence[str], keep_alive_s: int = 60, keeps_session: bool = False, has_will: bool = True
) -> list[Device]:
    devices = [Device(number, hosts, keep_alive_s, keeps_session, has_will) for number in numbers]
    for device in devices:
        bed.cleanup.callback(device.end)
    await eventually(lambda: all(device.is_subscribed for device in devices))
    return devices


class Application:
    def __init__(self) -> None:
        # The name of the device of each will.
        self.wills: list[str] = []
        self._is_subscribed = False
        self._client = paho.Client(paho.CallbackAPIVersion.VERSION2, "application")
        self._client.on_connect = lambda *_: self._client.subscribe("wills/#")
        self._client.on_subscribe = lambda *_: setattr(self, "_is_subscribed", True)
        self._client.on_message = lambda _client, _data, message: self.wills.append(message.payload.decode())

    async def connect(self, bed: Bed, broker: str) -> Self:
        self._client.connect_async(broker, keepalive=600, bind_address=APPLICATION_SOURCE)
        self._client.loop_start()
        bed.cleanup.callback(self._client.disconnect)
        await eventually(lambda: self._is_subscribed)
        return self

    async def send(self, devices: Sequence[Device], command: str) -> None:
        """Returns when the broker has the command for each device."""
        sent = [self._client.publish(f"commands/{device.name}", command, qos=1) for device in devices]
        await eventually(lambda: all(each.is_published() for each in sent))
