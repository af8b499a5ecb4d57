"""Controls the load generator process, which answers each command with one line of JSON."""

import json
import os
import subprocess

from contenders import LOAD_CORE


class Load:
    def __init__(self, servers):
        self.process = subprocess.Popen(
            ["taskset", "-c", str(LOAD_CORE), os.environ["LOADGEN"], "bench", *servers],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        if self.process.stdout.readline().strip() != "ready":
            raise RuntimeError("loadgen did not start")

    def send(self, verb, **params):
        line = " ".join([verb, *(f"{name}={value}" for name, value in params.items())])
        self.process.stdin.write(line + "\n")
        self.process.stdin.flush()

    def receive(self):
        line = self.process.stdout.readline()
        if not line:
            raise RuntimeError("loadgen ended")
        answer = json.loads(line)
        if "error" in answer:
            raise RuntimeError(answer["error"].replace("\n", ""))
        return answer

    def request(self, verb, **params):
        self.send(verb, **params)
        return self.receive()

    def end(self):
        self.process.kill()
        self.process.wait()
