"""A node of a cluster of brokers: a relay in front of the one mosquitto that has the sessions of all nodes.

It can be killed and stalled, can suspend its listener, takes its time for a login, and records each CONNECT in the ledger. It runs in this
process and on plain sockets, because a process or a stream for each would take more CPU time than the balancers do.
"""

import asyncio
import contextlib
import socket
import time
from collections.abc import Callable
from typing import Protocol

from . import mqtt
from .broker import BACKLOG
from .ledger import Answer, Attempt, Login
from .stream import Transport

READ_BYTES = 65536
# The return code of MQTT 3.x.
BAD_PASSWORD = 4


class LoginService(Protocol):
    """What the nodes of a cluster have in common, besides their sessions."""

    def attempt_of(self, connect: bytes) -> Attempt: ...

    def begin_login(self, attempt: Attempt, now: float) -> tuple[float, Answer]:
        """Returns when the login ends, and how."""


class Node:
    def __init__(self, number: int, host: str, mosquitto_host: str, service: LoginService) -> None:
        self.number, self.mosquitto_host, self.service = number, mosquitto_host, service
        self.links: set[_Link] = set()
        # The end of its latest stall.
        self.wakes_at = 0.0
        self.is_stalled = False
        self._host = host
        self._listener: socket.socket | None = None
        # While it is suspended: a listener that accepts nothing, and the connection that fills its queue.
        self._full_queue = contextlib.ExitStack()
        self._after_stall: list[Callable[[], None]] = []

    @property
    def takes_connections(self) -> bool:
        return self._listener is not None

    def start(self) -> None:
        """Also ends a suspension."""
        self._full_queue.close()
        self._listener = socket.create_server((self._host, Transport.TCP.value), backlog=BACKLOG)
        self._listener.setblocking(False)
        self._listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        asyncio.get_running_loop().add_reader(self._listener.fileno(), self._accept, self._listener)

    def kill(self) -> None:
        """Closes all its sockets.

        mosquitto then publishes the wills of its clients and keeps their sessions. EMQX does neither, which emqx/test_faults.py tests.
        """
        self._close_listener()
        for link in list(self.links):
            link.close()

    def suspend_listener(self, is_queue_full: bool) -> None:
        self._close_listener()
        if is_queue_full:
            address = (self._host, Transport.TCP.value)
            self._full_queue.enter_context(socket.create_server(address, backlog=0))
            # A backlog of 0 has room for one connection. It does not block, because a health check may have been quicker.
            filler = self._full_queue.enter_context(socket.socket())
            filler.setblocking(False)
            filler.connect_ex(address)

    def stall(self, seconds: float) -> None:
        """Answers and forwards nothing for a while. Then it reads all that is in its sockets, also of connections that were closed.

        Like the kernel of a stalled process, it still accepts connections and their CONNECTs. So it knows when each one came.
        """
        self.is_stalled, self.wakes_at = True, time.monotonic() + seconds
        asyncio.get_running_loop().call_at(self.wakes_at, self._wake)

    def when_awake(self, action: Callable[[], None]) -> None:
        if self.is_stalled:
            self._after_stall.append(action)
        else:
            action()

    def _close_listener(self) -> None:
        self._full_queue.close()
        if self._listener:
            _close(self._listener)
            self._listener = None

    def _wake(self) -> None:
        self.is_stalled = False
        actions, self._after_stall = self._after_stall, []
        for action in actions:
            action()

    def _accept(self, listener: socket.socket) -> None:
        with contextlib.suppress(BlockingIOError):
            while True:
                self.links.add(_Link(self, listener.accept()[0]))


class _Link:
    """One connection from a balancer, and after its login the connection to mosquitto."""

    def __init__(self, node: Node, balancer: socket.socket) -> None:
        self._node, self._balancer = node, balancer
        self._mosquitto: socket.socket | None = None
        self._login: Login | None = None
        self._received = b""
        self._has_balancer_closed = False
        self._loop = asyncio.get_running_loop()
        balancer.setblocking(False)
        self._loop.add_reader(balancer.fileno(), self._read_connect)

    @property
    def _is_open(self) -> bool:
        return self in self._node.links

    def close(self) -> None:
        self._node.links.remove(self)
        self._record(Answer.CLOSED)
        _close(self._balancer)
        if self._mosquitto:
            _close(self._mosquitto)

    def _read_connect(self) -> None:
        data = _receive(self._balancer)
        if not data:
            # A health check.
            self.close()
            return
        self._received += data
        if connect := mqtt.first_body(self._received):
            # From here on it does not notice a close until the login has ended, as EMQX does not.
            self._loop.remove_reader(self._balancer.fileno())
            attempt = self._node.service.attempt_of(self._received[connect])
            login = self._login = Login(self._node.number, time.monotonic())
            attempt.logins.append(login)
            self._node.when_awake(lambda: self._begin_login(attempt, login, connect))

    def _begin_login(self, attempt: Attempt, login: Login, connect: slice) -> None:
        login.due_at, answer = self._node.service.begin_login(attempt, max(login.received_at, self._node.wakes_at))
        self._loop.call_at(login.due_at, self._node.when_awake, lambda: self._end_login(answer, connect))

    def _end_login(self, answer: Answer, connect: slice) -> None:
        if not self._is_open:
            return
        if answer != Answer.ACCEPTED:
            if answer == Answer.REFUSED:
                with contextlib.suppress(OSError):
                    self._balancer.send(mqtt.connack(mqtt.connect_version(self._received[connect]), BAD_PASSWORD))
            self._record(answer)
            self.close()
            return
        # On loopback, this does not block.
        self._mosquitto = socket.socket()
        self._mosquitto.connect((self._node.mosquitto_host, Transport.TCP.value))
        self._mosquitto.setblocking(False)
        self._mosquitto.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        # mosquitto does not stall with the node, and would take the node's silence for that of its clients.
        data = bytearray(self._received)
        data[connect] = mqtt.with_longest_keep_alive(self._received[connect])
        self._send(self._balancer, self._mosquitto, bytes(data))
        self._watch(self._balancer, self._mosquitto)
        self._watch(self._mosquitto, self._balancer)

    def _watch(self, source: socket.socket, sink: socket.socket) -> None:
        if self._is_open:
            self._loop.add_reader(source.fileno(), self._forward, source, sink)

    def _forward(self, source: socket.socket, sink: socket.socket) -> None:
        assert self._login, "only a login opens a connection to mosquitto"
        if self._node.is_stalled:
            self._loop.remove_reader(source.fileno())
            self._node.when_awake(lambda: self._watch(source, sink))
        elif data := _receive(source):
            if source is self._mosquitto:
                self._record(Answer.ACCEPTED)
            self._send(source, sink, data)
        elif source is self._mosquitto:
            self._login.is_closed_by_cluster = not self._has_balancer_closed
            self.close()
        else:
            self._has_balancer_closed = True
            self._loop.remove_reader(source.fileno())
            with contextlib.suppress(OSError):
                sink.shutdown(socket.SHUT_WR)

    def _send(self, source: socket.socket, sink: socket.socket, data: bytes) -> None:
        """Reads no more from the source until the sink has taken the data, so a slow reader holds mosquitto back."""

        def send_rest() -> None:
            self._loop.remove_writer(sink.fileno())
            self._watch(source, sink)
            self._send(source, sink, data)

        try:
            data = data[sink.send(data) :]
        except BlockingIOError:
            pass
        except OSError:
            # The reader of that socket finds its end.
            return
        if data:
            self._loop.remove_reader(source.fileno())
            self._loop.add_writer(sink.fileno(), send_rest)

    def _record(self, answer: Answer) -> None:
        """Only the first answer counts."""
        if self._login and not self._login.answer:
            self._login.answer, self._login.answered_at = answer, time.monotonic()


def _receive(source: socket.socket) -> bytes:
    """Reads from a readable socket. Returns nothing at its end, also after a reset."""
    try:
        return source.recv(READ_BYTES)
    except OSError:
        return b""


def _close(end: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    loop.remove_reader(end.fileno())
    loop.remove_writer(end.fileno())
    end.close()
