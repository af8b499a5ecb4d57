"""Instances that are upgraded in containers without a gap.

The old and the new process have to be in the same network namespace, because sockets belong to the one that they were opened
in. A third container keeps the namespace open, as in a Kubernetes pod.
"""

import json
import os

PROJECT = os.environ.get("COMPOSE_PROJECT_NAME", "")
IMAGE = os.environ.get("TIDEGATE_IMAGE", "")
CONFIG = os.environ.get("TIDEGATE_TEST_CONFIG", "")
NETWORKS = {"front": "tidegate.test", "back": None, "peers": "tier.test"}
# scripts/test-cluster.sh removes the containers with this label.
LABEL = "tidegate-test-pod"


class Pod:
    """One instance. `program` is the container that serves now."""

    def __init__(self, docker, name):
        self.docker, self.name, self.version = docker, f"{PROJECT}-{name}", 0
        with open(f"{CONFIG}/tidegate.toml", encoding="utf-8") as file:
            rest = file.read()
        with open(f"{CONFIG}/{name}.toml", "w", encoding="utf-8") as file:
            file.write(f'[instance]\nname = "{name}"\nhandover = "/run/tidegate/handover.sock"\n\n{rest}')
        self.file = f"/etc/tidegate/{name}.toml"
        python = json.loads(docker("inspect", "tidegate-test-clients"))[0]["Config"]["Entrypoint"][0]
        docker(
            "create",
            "--name",
            self.name,
            "--label",
            LABEL,
            "--network",
            "none",
            "--init",
            "--entrypoint",
            python,
            "tidegate-test-clients",
            "-I",
            "-c",
            "import signal; signal.pause()",
        )
        docker("network", "disconnect", "none", self.name)
        for network, alias in NETWORKS.items():
            docker("network", "connect", *(["--alias", alias] if alias else []), f"{PROJECT}_{network}", self.name)
        docker("start", self.name)
        self.upgrade()

    def upgrade(self):
        """Starts a new container, which takes over from the current one, if any. Returns the old one."""
        former = self.program if self.version else None
        self.version += 1
        self.program = f"{self.name}-{self.version}"
        self.docker(
            "run",
            "--detach",
            "--name",
            self.program,
            "--label",
            LABEL,
            "--network",
            f"container:{self.name}",
            "--volume",
            f"{CONFIG}:/etc/tidegate:ro",
            "--volume",
            f"{self.name}:/run/tidegate",
            IMAGE,
            "run",
            "-c",
            self.file,
        )
        return former

    def has_ended(self, program):
        return "exited" in self.docker("inspect", "--format", "{{.State.Status}}", program)
