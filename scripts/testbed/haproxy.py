"""A tier of HAProxy processes that know nothing of each other, operated through their runtime sockets."""

import asyncio
import ipaddress
import re
from pathlib import Path

from .process import SetupError, until_ready
from .stream import Transport
from .tier import SPARE_POOL, Tier


async def runtime_command(socket: Path, line: str) -> str:
    reader, writer = await asyncio.open_unix_connection(socket)
    try:
        writer.write(line.encode() + b"\n")
        return (await reader.read()).decode().strip()
    finally:
        writer.close()


class HAProxy(Tier):
    """Every planned close is a plain close of both sides. Where it cannot close the same connections as tidegate, it closes more."""

    name = "haproxy"

    def serves(self, transport: Transport) -> Transport:
        """HAProxy cannot take MQTT out of a WebSocket, so these clients do without one."""
        return Transport.TLS if transport.has_tls else Transport.TCP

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

    async def _reload(self, instance: int) -> None:
        await self.upgrade(instance)

    async def upgrade(self, instance: int) -> None:
        # The new process takes the listening socket. The old one keeps its connections, which the new one does not count.
        old = self.processes[instance][-1]
        await self._start_process(instance, "-x", str(self._file(instance, "socket")), "-sf", str(old.pid))

    async def empty(self, endpoint: int) -> None:
        await self.set_drained(endpoint, True)
        await self._order(f"shutdown sessions server {self._server(endpoint)}")

    async def kick(self, addresses: str) -> None:
        # All lists come first, or a client that is back on another instance would be kicked twice.
        listings = {instance: await self._command(instance, "show sess") for instance in self.running}
        for instance, listing in listings.items():
            sessions = re.findall(r"(0x\w+): proto=tcpv4 src=([\d.]+)", listing)
            chosen = [session for session, source in sessions if ipaddress.ip_address(source) in ipaddress.ip_network(addresses)]
            await self._command(instance, ";".join(f"shutdown session {session}" for session in chosen))

    async def set_banned(self, addresses: str, is_banned: bool) -> None:
        await self._order(f"{'add' if is_banned else 'del'} acl #0 {addresses}")
        if is_banned:
            await self.kick(addresses)

    async def level(self) -> None:
        servers = [self._server(endpoint) for endpoint in range(len(self.endpoints))]
        sessions = "".join([await self._command(instance, "show sess") for instance in sorted(self.running)])
        fullest = max(servers, key=lambda server: sessions.count(f"srv={server.partition('/')[2]} "))
        await self._order(f"shutdown sessions server {fullest}")

    async def apply_rules(self) -> None:
        await self.reload()

    async def return_from_fallback(self) -> None:
        for instance in sorted(self.running):

            async def is_up() -> bool:
                return bool(re.search(rf"^{self.pools[0]},BACKEND,.*,UP,", await self._command(instance, "show stat"), re.MULTILINE))

            await until_ready(f"HAProxy {instance} has its main pool back", is_up)
        await self._order(f"shutdown sessions server {self._server(len(self.endpoints) - 1)}")

    def _server(self, endpoint: int) -> str:
        return f"{self.endpoints[endpoint].pool}/broker-{endpoint}"

    def _weight(self, endpoint: int) -> int:
        """A weight of 0 is HAProxy's drain. Unlike `state drain`, it can be written into the file, and so survives a restart."""
        return 0 if self.endpoints[endpoint].is_drained else self.endpoints[endpoint].weight

    async def _apply_weight(self, endpoint: int) -> None:
        await self._order(f"set server {self._server(endpoint)} weight {self._weight(endpoint)}")

    async def _order(self, line: str) -> None:
        for instance in sorted(self.running):
            if error := await self._command(instance, line):
                raise SetupError(f"HAProxy {instance}: {error}")

    async def _start_process(self, instance: int, *options: str) -> None:
        process = self._spawn(instance, "haproxy", "-db", "-f", self._write_config(instance), *options)

        async def answers() -> bool:
            return f"Pid: {process.pid}" in (await self._command(instance, "show info")).splitlines()

        await until_ready(f"HAProxy {instance} answers", answers)

    async def _command(self, instance: int, line: str) -> str:
        return await runtime_command(self._file(instance, "socket"), line)

    def _write_config(self, instance: int) -> str:
        host, main = self.hosts[instance], self.pools[0]
        # The checks and the connect timeout are tidegate's. A refused client goes to another broker at once, and the idle timeouts are
        # longer than any keep-alive.
        process = ["global", "nbthread 1", f"stats socket {self._file(instance, 'socket')} level admin expose-fd listeners"]
        defaults = ["defaults", "mode tcp", "timeout connect 2s", "timeout client 1h", "timeout server 1h", "retries 3"]
        defaults += ["option redispatch 1", "balance leastconn", "default-server check inter 2s fastinter 500ms rise 2 fall 3"]
        frontend = ["frontend mqtt", f"bind {host}:{Transport.TCP.value} backlog 4096", f"default_backend {main}"]
        if self.hold_s is not None:
            process += ["maxconn 1000", "hard-stop-after 500ms"]
            defaults.append("default-server inter 500ms fastinter 125ms")
            frontend.append(f"bind {host}:{Transport.TLS.value} ssl crt {self.certificate}")
            # The list of bans. It cannot be empty.
            frontend.append("tcp-request connection reject if { src -u 0 192.0.2.1 }")
        if self.closes_on_down:
            defaults.append("default-server on-marked-down shutdown-sessions")
        if self.range_on_spare:
            frontend.append(f"use_backend {SPARE_POOL} if {{ src {self.range_on_spare} }}")
        frontend += [f"use_backend {fallback} if {{ nbsrv({main}) eq 0 }}" for fallback in self.pools[1:]]
        backends = []
        for pool in self.pools:
            backends.append(f"backend {pool}")
            for index, endpoint in enumerate(self.endpoints):
                if endpoint.pool == pool:
                    backends.append(f"server broker-{index} {endpoint.address} weight {self._weight(index)}")
        config = self._file(instance, "haproxy.cfg")
        config.write_text("\n".join([*process, *defaults, *frontend, *backends, ""]))
        return str(config)
