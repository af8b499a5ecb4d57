"""A tier in its namespace, with brokers and clients. Harm is measured at the clients and at the brokers."""

import asyncio
import contextlib
import json
import signal
import time
from collections import Counter
from collections.abc import AsyncIterator
from pathlib import Path

from ..client import Client
from ..instance import ADMIN_PORT, Json, http_get
from ..ledger import WILL, Ledger
from ..mqtt import Version
from ..process import run, until
from ..script import ClientKind
from ..stream import Transport
from . import cluster
from .brokers import NAME as BROKERS
from .brokers import ROOT, Brokers
from .namespace import TIMEOUT_S, Namespace, eventually, is_serving

CHART = ROOT / "deploy/helm/tidegate"
CLIENTS = 300
# Twice the default requests do not fit on a node with two cores.
RESOURCES = {"requests": {"cpu": "100m"}}
# A broker closes all its connections within this time when it ends.
ENDING_S = 1.0
# The chart's `settings` that turn holds on.
HOLDS = {"goodbye": {"hold": "30s"}}


def values(**more: object) -> Json:
    usual = {"image": cluster.image("current"), "resources": RESOURCES, "brokers": {"name": BROKERS}, "ipv6": cluster.IS_IPV6}
    return usual | {"service": {"type": "LoadBalancer"}} | more


async def signal_container(pod: Json, number: signal.Signals) -> None:
    container = pod["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    await run("ctr", "-a", "containerd.sock", "-n", "k8s.io", "tasks", "kill", "--signal", number.name, container)


class Installation:
    def __init__(self, name: str, namespace_of_brokers: str | None = None) -> None:
        self.namespace, self.ledger = Namespace(name), Ledger()
        self.brokers = Brokers(Namespace(namespace_of_brokers) if namespace_of_brokers else self.namespace, self.ledger)
        self.clients: list[Client] = []
        self.hosts: list[str] = []
        # Set by a test that installs `HOLDS`.
        self.has_holds = False
        self._tasks: list[asyncio.Task[None]] = []
        # What was judged: the number of wills, and the time.
        self._wills, self._judged_at = 0, 0.0

    # For the clients, the Service is the only balancer.

    def resolve(self, preferred: int) -> int:
        return 0

    def serves(self, transport: Transport) -> Transport:
        return transport

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Has three brokers, and no tier yet."""
        namespaces = {self.namespace, self.brokers.namespace}
        for namespace in namespaces:
            await namespace.create()
        await self.brokers.start(self.namespace)
        try:
            assert await until(lambda: len(self.brokers.running()) == 3, TIMEOUT_S), await self.brokers.namespace.describe()
            yield
        finally:
            self.disconnect()
            self.brokers.stop()
            for namespace in namespaces:
                await namespace.kubectl("delete", "deployments,daemonsets,statefulsets,pods", "--all", "--force", "--grace-period", "0")

    async def helm(self, command: str, chosen: Json, chart: Path = CHART) -> str:
        """Installs or upgrades with a values file."""
        return await self.namespace.run("helm", command, "tidegate", str(chart), "--values", "-", stdin=chosen)

    async def upgrade(self, chosen: Json) -> None:
        await self.helm("upgrade", chosen)
        await self.settled()

    async def revision(self) -> int:
        return json.loads(await self.namespace.run("helm", "status", "tidegate", "--output", "json"))["version"]

    async def token(self) -> str:
        return (await self.namespace.secret())["admin.token"]

    async def restart(self) -> None:
        await self.namespace.kubectl("rollout", "restart", "deployment/tidegate")
        await self.settled()

    async def pods(self) -> list[Json]:
        return await self.namespace.pods("tidegate")

    async def pod_names(self) -> set[str]:
        return {pod["metadata"]["name"] for pod in await self.pods() if is_serving(pod)}

    async def command(self, *arguments: str, pod: str | None = None) -> str:
        """Runs a command of tidegate as the manual does, without options."""
        return await self.namespace.kubectl("exec", pod or min(await self.pod_names()), "--", "/tidegate", *arguments)

    async def query(self, *arguments: str, pod: str | None = None) -> Json:
        return json.loads(await self.command(*arguments, "--json", pod=pod))

    async def is_one_tier(self, count: int) -> bool:
        """Whether there are so many pods, and each counts all others as members."""
        addresses = [pod["status"].get("podIP") for pod in await self.pods()]
        if len(addresses) != count or not all(addresses):
            return False
        try:
            async with asyncio.timeout(2):
                answers = [await http_get(address, ADMIN_PORT, "/readyz") for address in addresses]
        except OSError:
            return False
        expected = "alone" if count == 1 else f"joined: {count} members"
        return all(json.loads(body)["cluster"].startswith(expected) for _, body in answers)

    async def settled(self) -> None:
        """Waits until all old pods are gone, and the new ones are one tier."""

        async def is_settled() -> bool:
            deployment = await self.namespace.get("deployments/tidegate", "apis/apps/v1")
            status, count = deployment["status"], deployment["spec"]["replicas"]
            is_current = status.get("observedGeneration") == deployment["metadata"]["generation"]
            is_complete = status.get("updatedReplicas") == status.get("replicas") == len(await self.pod_names()) == count
            return is_current and is_complete and await self.is_one_tier(count)

        await eventually("the rollout is complete", is_settled, interval_s=1)

    async def problems(self, pod: Json, token: str) -> list[Json] | None:
        """Returns the problems of the tier as the status page of this pod shows them, or None if the pod does not answer."""
        if "podIP" not in pod["status"]:
            return None
        try:
            async with asyncio.timeout(5):
                status, body = await http_get(pod["status"]["podIP"], ADMIN_PORT, "/api/v1/problems?tier", token)
        except OSError:
            return None
        return json.loads(body)["problems"] if status == 200 else None

    @contextlib.asynccontextmanager
    async def without_errors(self) -> AsyncIterator[None]:
        """Asks every pod for the problems twice a second, also those that start or terminate. Fails if any was an error."""
        token = await self.token()
        answers: list[list[Json]] = []

        async def ask(pod: Json) -> None:
            if (problems := await self.problems(pod, token)) is not None:
                answers.append(problems)

        async def watch() -> None:
            # A pod that has just ended does not answer, and must not delay the questions to the others.
            async with asyncio.TaskGroup() as questions:
                while True:
                    for pod in await self.pods():
                        questions.create_task(ask(pod))
                    await asyncio.sleep(0.5)

        watching = asyncio.create_task(watch())
        try:
            yield
        finally:
            watching.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await watching
        problems = [problem for answer in answers for problem in answer]
        errors = Counter(problem["text"] for problem in problems if problem["level"] == "error")
        warnings = Counter(problem["cause"] for problem in problems if problem["level"] != "error")
        print(f"\n  {len(answers)} answers about problems: {errors.total()} errors, warnings {dict(warnings)}", end=" ")
        assert answers and not errors, errors

    async def knows_brokers(self) -> None:
        """Waits until each instance has exactly as many brokers as run, all of them up."""
        for pod in await self.pod_names():

            async def knows() -> bool:
                endpoints = (await self.query("pools", pod=pod))["pools"][0]["endpoints"]
                return [endpoint["state"] for endpoint in endpoints] == ["up"] * len(self.brokers.running())

            await eventually(f"{pod} knows the brokers", knows, interval_s=2)

    async def connect(self, host: str | None = None) -> None:
        """Starts the clients: all with a will, a third with TLS, half with MQTT 5.0. By default they use the Service."""
        self.hosts = [host or (await self.namespace.get("services/tidegate"))["spec"]["clusterIP"]]
        for number in range(CLIENTS):
            kind = ClientKind(
                has_will=True,
                keep_alive_s=20,
                retry_s=0.5 + number % 11 / 10,
                version=Version.V5 if number % 2 else Version.V3_1_1,
                transport=Transport.TCP if number % 3 else Transport.TLS,
            )
            self.clients.append(Client(f"c{number}", kind, 0, self, self.ledger))
            self._tasks.append(asyncio.create_task(self.clients[-1].run(due=time.monotonic() + number / 100)))
        await self.assert_unharmed("connected")

    def disconnect(self) -> None:
        for task in self._tasks:
            task.cancel()

    def counts(self) -> list[int]:
        """Returns the number of clients of each running broker."""
        brokers = [client.broker for client in self.clients]
        return [brokers.count(number) for number in self.brokers.running()]

    def is_level(self, percent: float) -> bool:
        """Whether all clients are connected, and no broker is further from the mean."""
        counts = self.counts()
        return sum(counts) == CLIENTS and all(abs(count * len(counts) - CLIENTS) <= CLIENTS * percent / 100 for count in counts)

    async def level(self) -> None:
        await self.knows_brokers()
        await self.command("level")
        assert await until(lambda: self.is_level(5), 60), self.counts()

    async def harm(self, what: str) -> dict[str, int]:
        """Waits for all clients, and prints and returns what has happened since the last call."""
        await until(lambda: sum(self.counts()) == CLIENTS, 60)
        # A will that a takeover has caused arrives just after the new connection.
        await asyncio.sleep(1)
        ended = [attempt for attempt in self.ledger.attempts if attempt.ended_at and attempt.ended_at > self._judged_at]
        ends = [(attempt.ended_at, self.brokers.pods[attempt.broker].ended_at) for attempt in ended if attempt.broker is not None]
        found = {
            "closed": sum(attempt.is_accepted for attempt in ended),
            "absent": CLIENTS - sum(self.counts()),
            "wills": len(self.ledger.wills) - self._wills,
            "failed connects": sum(not attempt.is_accepted for attempt in ended),
        }
        if self.has_holds:
            # A broker that ends delivers no more wills, so these would not be seen.
            found["ended with their broker"] = sum(broker is not None and own > broker - ENDING_S for own, broker in ends)
        else:
            late = {will.attempt.client_id for will in self.ledger.wills[self._wills :]}
            found["shown as offline"] = sum(self.ledger.presence[client_id][0] == WILL for client_id in late)
        self._wills, self._judged_at = len(self.ledger.wills), time.monotonic()
        print(f"\n  {what}: {', '.join(f'{count} {name}' for name, count in found.items())}; brokers {self.counts()}", end=" ")
        return found

    async def assert_unharmed(self, what: str) -> int:
        """Returns the number of connections that were closed. Each has to publish its will, and with holds none may."""
        found = await self.harm(what)
        closed = found.pop("closed")
        found["wills beyond those expected"] = found.pop("wills") - (0 if self.has_holds else closed)
        assert not any(found.values()), f"{found}\n{await self.namespace.describe()}"
        return closed
