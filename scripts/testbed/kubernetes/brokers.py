"""Pods of mosquitto behind one headless Service, and the backend, which is connected to each of them."""

import asyncio
import contextlib
import json
import re
import time
from collections.abc import Coroutine
from dataclasses import dataclass
from pathlib import Path

from ..backend import Backend
from ..instance import Json
from ..ledger import Ledger
from ..process import until
from . import cluster
from .namespace import TIMEOUT_S, Namespace, eventually, is_serving

ROOT = Path(__file__).resolve().parents[3]
NAME = "mosquitto"
HOOK_SECRET = "tidegate-hook"
LABELS = {"app.kubernetes.io/name": NAME}


@dataclass
class BrokerPod:
    name: str
    uid: str
    # When it closed the connection of the backend, by the monotonic clock.
    ended_at: float | None = None


class Brokers:
    def __init__(self, namespace: Namespace, ledger: Ledger) -> None:
        # All that have ever served. The index is the number in the ledger.
        self.pods: list[BrokerPod] = []
        self.namespace = namespace
        self._ledger = ledger
        self._tasks: list[asyncio.Task[None]] = []

    def running(self) -> list[int]:
        return [number for number, pod in enumerate(self.pods) if pod.ended_at is None]

    async def start(self, tier: Namespace) -> None:
        """Creates a StatefulSet of three, with the changes that the manual gives for brokers. Their hook has no token yet."""
        files = {"mosquitto.conf": "listener 1883\nallow_anonymous true\nset_tcp_nodelay true\nlog_type error\n"}
        service = {"clusterIP": "None", "selector": LABELS, "ports": [{"name": "mqtt", "port": 1883}]}
        template = {"metadata": {"labels": LABELS}, "spec": pod_spec()}
        spec = {"replicas": 3, "podManagementPolicy": "Parallel", "selector": {"matchLabels": LABELS}, "template": template}
        stateful_set = {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": NAME}, "spec": spec}
        patch = re.findall(r"```yaml\n(spec:\n.*?)```", (ROOT / "docs/kubernetes.md").read_text(), re.DOTALL)[0]
        patch = patch.replace("tidegate-admin.edge", f"tidegate-admin.{tier.name}")
        patched = await self.namespace.run("kubectl", "patch", "--local", "-f", "-", "-o", "json", "--patch", patch, stdin=stateful_set)
        await self.namespace.apply(
            {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": files},
            {"apiVersion": "v1", "kind": "Service", "metadata": {"name": NAME}, "spec": service},
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": HOOK_SECRET}},
            json.loads(patched),
        )
        self._tasks.append(asyncio.create_task(self._follow()))

    async def give_tokens(self, *tokens: str) -> None:
        """Replaces the tokens of the hook, and waits until each broker has them."""
        texts = {f"token-{number}": token for number, token in enumerate(tokens)}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": HOOK_SECRET}, "stringData": texts}
        await self.namespace.run("kubectl", "replace", "--filename", "-", stdin=secret)
        for pod in filter(is_serving, await self.namespace.pods(NAME)):

            async def has_them() -> bool:
                found = await self.namespace.attempt("kubectl", "exec", pod["metadata"]["name"], "--", "sh", "-c", "cat /tidegate/*")
                return found.stdout == "".join(tokens)

            await eventually("the brokers have the tokens", has_them, interval_s=2)

    async def scale(self, count: int) -> None:
        await self.namespace.kubectl("scale", f"statefulset/{NAME}", f"--replicas={count}")
        assert await until(lambda: len(self.running()) == count, TIMEOUT_S), await self.namespace.describe()

    async def failed_hooks(self) -> list[str]:
        """Returns the names of the pods for which Kubernetes has reported one."""
        events = await self.namespace.get("events?fieldSelector=reason=FailedPreStopHook")
        return [event["involvedObject"]["name"] for event in events["items"]]

    def stop(self) -> None:
        for task in self._tasks:
            task.cancel()

    async def _follow(self) -> None:
        """Births and wills are retained, so the backend misses none if it comes after the first clients."""
        while True:
            for pod in filter(is_serving, await self.namespace.pods(NAME)):
                if all(known.uid != pod["metadata"]["uid"] for known in self.pods):
                    with contextlib.suppress(OSError):
                        await self._attach(pod)
            await asyncio.sleep(1)

    async def _attach(self, pod: Json) -> None:
        broker = BrokerPod(pod["metadata"]["name"], pod["metadata"]["uid"])

        async def until_it_ends(receiving: Coroutine[None, None, None]) -> None:
            await receiving
            broker.ended_at = time.monotonic()

        backend = Backend(self._ledger, lambda receiving: self._tasks.append(asyncio.create_task(until_it_ends(receiving))), source=None)
        await backend.attach(len(self.pods), pod["status"]["podIP"])
        self.pods.append(broker)


def pod_spec() -> Json:
    container = {
        "name": "broker",
        "image": cluster.reference("broker"),
        "command": ["/bin/mosquitto", "-c", "/config/mosquitto.conf"],
        "readinessProbe": {"tcpSocket": {"port": 1883}, "periodSeconds": 2, "timeoutSeconds": 10},
        "resources": {"requests": {"cpu": "100m"}},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
        "volumeMounts": [{"name": "config", "mountPath": "/config"}],
    }
    return {
        "securityContext": {"runAsNonRoot": True, "runAsUser": 1883, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": [{"name": "config", "configMap": {"name": NAME}}],
    }
