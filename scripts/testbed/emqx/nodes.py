"""EMQX nodes in containers on an internal network. This uses only the image's entry point, its variables, `emqx ctl` and the API."""

import asyncio
import contextlib
import ipaddress
import json
import os
import re
import secrets
import urllib.request
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from typing import Any

from ..acceptance.bed import eventually
from ..emqx_answers import basic_authorization
from ..emqx_node import API_PORT
from ..instance import http_get
from ..process import SetupError, call, run

NODES = 3
# Three nodes start in 20 s on two idle cores.
START_TIMEOUT_S = 180
# A node that is killed just after a change forgets it. Erlang's disk log buffers for 2 s, and the API does not show when it has written.
SAVED_AFTER_S = 5
# The application has a listener of its own, which needs no login and is spared by the faults between tier and nodes.
APPLICATION_PORT = 1885
# Takes the user name from the certificate's name in the PROXY header.
CERTIFICATE_PORT = 1886
# The name to which the stand-in for the image relays.
RELAYED_TO = "shared-broker"
USER, PASSWORD = "device", "the-right-password"
USERS = "authentication/password_based:built_in_database/users"
ADMIN_PASSWORD = f"p1-{secrets.token_hex(16)}"

# What the nodes of the Compose files get in addition to their own settings.
OBSERVED = {"EMQX_TELEMETRY__ENABLE": "false", "EMQX_LISTENERS__TCP__APPLICATION__BIND": f"0.0.0.0:{APPLICATION_PORT}"}
SETTINGS = OBSERVED | {
    "EMQX_NODE__COOKIE": f"c{secrets.token_hex(16)}",
    "EMQX_DASHBOARD__DEFAULT_PASSWORD": ADMIN_PASSWORD,
    "EMQX_AUTHENTICATION": "[{mechanism = password_based, backend = built_in_database}]",
    "EMQX_LISTENERS__TCP__APPLICATION__ENABLE_AUTHN": "false",
    "EMQX_ZONES__CERTIFICATES__MQTT__PEER_CERT_AS_USERNAME": "cn",
    "EMQX_LISTENERS__TCP__CERTIFICATES__BIND": f"0.0.0.0:{CERTIFICATE_PORT}",
    "EMQX_LISTENERS__TCP__CERTIFICATES__PROXY_PROTOCOL": "true",
    "EMQX_LISTENERS__TCP__CERTIFICATES__ENABLE_AUTHN": "false",
    "EMQX_LISTENERS__TCP__CERTIFICATES__ZONE": "certificates",
}
# For a single node, which then keeps its persistent sessions on disk.
DURABLE_SESSIONS = {"EMQX_DURABLE_SESSIONS__ENABLE": "true", "EMQX_CLUSTER__DISCOVERY_STRATEGY": "singleton"}


def image() -> str:
    return os.environ["EMQX_IMAGE"]


class Node:
    def __init__(self, container: str, host: str) -> None:
        self.container, self.host = container, host
        # The entry point's default.
        self.name = f"emqx@{host}"

    async def ctl(self, *arguments: str) -> str:
        """Returns the output of `emqx ctl`, also if that fails."""
        result = await call("docker", "exec", self.container, "/opt/emqx/bin/emqx", "ctl", *arguments)
        return result.stdout + result.stderr

    async def until_started(self) -> None:
        """Raises SetupError with the node's log if it has exited."""

        async def status() -> tuple[int, bytes]:
            try:
                async with asyncio.timeout(5):
                    # `/status` answers before the API has its other paths.
                    return await http_get(self.host, API_PORT, "/api/v5/status")
            except OSError:
                if await run("docker", "inspect", "--format={{.State.Status}}", self.container) == "exited":
                    raise SetupError(f"{self.name} has exited:\n{await run('docker', 'logs', '--tail=20', self.container)}") from None
                await asyncio.sleep(0.5)
                raise

        await eventually(status, lambda answer: answer[0] == 200, START_TIMEOUT_S)

    @contextlib.asynccontextmanager
    async def filtering(self, *rules: str) -> AsyncIterator[None]:
        """Applies rules of nftables to the packets that the node receives. A second container does that, so it needs no root."""
        nft = ("docker", "run", "--rm", f"--network=container:{self.container}", "--cap-add=NET_ADMIN", "tidegate-test-nft")
        chain = "add table ip fault; add chain ip fault in { type filter hook input priority 0; }"
        await run(*nft, "; ".join([chain, *(f"add rule ip fault in {rule}" for rule in rules)]))
        try:
            yield
        finally:
            await run(*nft, "delete table ip fault")


async def control(command: str, nodes: Iterable[Node]) -> None:
    """Applies a command of Docker to the nodes at the same time: "start", "stop", "kill", "pause" or "unpause"."""
    await asyncio.gather(*(run("docker", command, node.container) for node in nodes))


class Cluster:
    """Has one node if the version forms no cluster without a licence."""

    def __init__(self, network: str) -> None:
        self.network = network
        self.nodes: list[Node] = []
        self.version: tuple[int, ...] = ()
        # KEY:SECRET
        self.api_key = ""

    async def create(self, size: int = NODES, settings: Mapping[str, str] | None = None) -> None:
        hosts = await self._create_network(size)
        self.nodes = [Node(f"{self.network}-{number}", host) for number, host in enumerate(hosts, 1)]
        variables = [f"--env={name}={value}" for name, value in {**SETTINGS, **(settings or {})}.items()]
        for node in self.nodes:
            place = (f"--name={node.container}", f"--network={self.network}", f"--ip={node.host}", f"--network-alias={RELAYED_TO}")
            await run("docker", "run", "--detach", "--stop-timeout=60", *place, *variables, image())
        for node in self.nodes:
            await node.until_started()
        await self._join()
        self.api_key = await self.create_api_key("testbed")
        await self.until_formed()
        self.version = tuple(map(int, re.findall(r"\d+", (await self.api("nodes"))[0]["version"])[:3]))
        # The API answers before the node has set up its logins.
        await eventually(lambda: self.api(USERS), within_s=START_TIMEOUT_S)
        await self.set_password(USER, PASSWORD)
        await asyncio.sleep(SAVED_AFTER_S)

    async def remove(self) -> None:
        await call("docker", "rm", "--force", "--volumes", *(node.container for node in self.nodes))
        await call("docker", "network", "rm", self.network)

    async def restore(self) -> None:
        """Starts the nodes that a scenario has left stopped."""
        await control("start", self.nodes)
        await self.until_formed()

    async def until_formed(self) -> None:
        async def running(node: Node) -> int:
            return sum(each["node_status"] == "running" for each in await self.api("nodes", node=node))

        for node in self.nodes:
            await node.until_started()
            await eventually(lambda: running(node), lambda count: count == len(self.nodes), START_TIMEOUT_S)

    async def set_password(self, user: str, password: str) -> None:
        if any(each["user_id"] == user for each in (await self.api(USERS))["data"]):
            await self.api(f"{USERS}/{user}", "PUT", {"password": password})
        else:
            await self.api(USERS, "POST", {"user_id": user, "password": password})

    async def delete_user(self, user: str) -> None:
        """Its clients stay connected."""
        await self.api(f"{USERS}/{user}", "DELETE")

    async def create_api_key(self, name: str, role: str | None = None, scopes: Sequence[str] = ()) -> str:
        """Returns KEY:SECRET. Without a role, the key may do everything. A version without scopes gets none."""
        login = {"username": "admin", "password": ADMIN_PASSWORD}
        session = await eventually(lambda: asyncio.to_thread(_request, self.nodes[0], "POST", "login", login, ""))
        fields: dict[str, object] = {"name": name, "enable": True, "desc": "", "expired_at": "2099-01-01T00:00:00Z"}
        if role:
            fields["role"] = role
        if scopes and (await http_get(self.nodes[0].host, API_PORT, "/api/v5/api_key_scopes"))[0] != 404:
            fields["scopes"] = scopes
        key = await asyncio.to_thread(_request, self.nodes[0], "POST", "api_key", fields, f"Bearer {session['token']}")
        return f"{key['api_key']}:{key['api_secret']}"

    async def clients(self, prefix: str = "", node: Node | None = None) -> list[dict[str, Any]]:
        """Returns the API's view of the connected clients whose ids begin like this."""
        found = await self.api("clients?limit=1000&conn_state=connected", node=node)
        return [each for each in found["data"] if each["clientid"].startswith(prefix)]

    async def api(self, path: str, method: str = "GET", body: object = None, node: Node | None = None) -> Any:
        """Raises OSError if the request fails."""
        return await asyncio.to_thread(_request, node or self.nodes[0], method, path, body, basic_authorization(self.api_key))

    async def _create_network(self, size: int) -> list[str]:
        """Returns the nodes' addresses. A node's name has its address, and Docker only keeps those of a subnet that was named."""
        await run("docker", "network", "create", "--internal", self.network)
        subnet = await run("docker", "network", "inspect", "--format={{(index .IPAM.Config 0).Subnet}}", self.network)
        await run("docker", "network", "rm", self.network)
        await run("docker", "network", "create", "--internal", f"--subnet={subnet}", self.network)
        return [str(ipaddress.ip_network(subnet)[11 + index]) for index in range(size)]

    async def _join(self) -> None:
        first, *others = self.nodes
        for node in others:
            # From 6.3 on, a node that is still starting refuses to join.
            answer = await eventually(lambda: node.ctl("cluster", "join", first.name), lambda text: "fully booted" not in text)
            if "license" in answer.lower():
                await run("docker", "rm", "--force", "--volumes", *(each.container for each in others))
                self.nodes = [first]
                return
            if "successfully" not in answer:
                raise SetupError(f"{node.name} has not joined {first.name}: {answer}")


def _request(node: Node, method: str, path: str, body: object, authorization: str) -> Any:
    headers = {"Authorization": authorization, "Content-Type": "application/json"}
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(f"http://{node.host}:{API_PORT}/api/v5/{path}", data, headers, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=30) as response:
        return json.loads(response.read() or "null")
