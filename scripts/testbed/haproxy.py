"""A tier of HAProxy processes that know nothing of each other, operated through their runtime sockets."""

import asyncio

from .connection import MQTT_PORT
from .process import SetupError, until_ready
from .tier import Tier


class HAProxy(Tier):
    name = "haproxy"

    async def start(self, instance: int) -> None:
        await self._start_process(instance)
        self.running.add(instance)

    async def formed(self) -> None:
        pass

    async def set_drained(self, endpoint: int, is_drained: bool) -> None:
        self.endpoints[endpoint].is_drained = is_drained
        await self._apply_weight(endpoint)

    async def set_weight(self, endpoint: int, weight: int) -> None:
        self.endpoints[endpoint].weight = weight
        await self._apply_weight(endpoint)

    async def reload(self) -> None:
        for instance in sorted(self.running):
            # The new process takes the listening socket. The old one keeps its connections, which the new one does not count.
            old = self._processes[instance][-1]
            await self._start_process(instance, "-x", str(self._file(instance, "socket")), "-sf", str(old.pid))

    def _weight(self, endpoint: int) -> int:
        """A weight of 0 is HAProxy's drain. Unlike `state drain`, it can be written into the file, and so survives a restart."""
        return 0 if self.endpoints[endpoint].is_drained else self.endpoints[endpoint].weight

    async def _apply_weight(self, endpoint: int) -> None:
        for instance in sorted(self.running):
            if error := await self._command(instance, f"set server mqtt/broker-{endpoint} weight {self._weight(endpoint)}"):
                raise SetupError(f"HAProxy {instance}: {error}")

    async def _start_process(self, instance: int, *options: str) -> None:
        process = self._spawn(instance, "haproxy", "-db", "-f", self._write_config(instance), *options)

        async def answers() -> bool:
            return f"Pid: {process.pid}" in (await self._command(instance, "show info")).splitlines()

        await until_ready(f"HAProxy {instance} answers", answers)

    async def _command(self, instance: int, line: str) -> str:
        reader, writer = await asyncio.open_unix_connection(self._file(instance, "socket"))
        try:
            writer.write(line.encode() + b"\n")
            return (await reader.read()).decode().strip()
        finally:
            writer.close()

    def _write_config(self, instance: int) -> str:
        servers = "".join(
            f"    server broker-{index} {endpoint.address} weight {self._weight(index)}\n" for index, endpoint in enumerate(self.endpoints)
        )
        config = self._file(instance, "haproxy.cfg")
        # The checks and the connect timeout are tidegate's defaults. A refused client goes to another broker at once, and the idle timeouts
        # are longer than any keep-alive.
        config.write_text(f"""\
global
    nbthread 1
    stats socket {self._file(instance, "socket")} level admin expose-fd listeners

defaults
    mode tcp
    timeout connect 2s
    timeout client 1h
    timeout server 1h
    retries 3
    option redispatch 1

listen mqtt
    bind {self.hosts[instance]}:{MQTT_PORT} backlog 4096
    balance leastconn
    default-server check inter 2s fastinter 500ms rise 2 fall 3
{servers}""")
        return str(config)
