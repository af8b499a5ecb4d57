"""The processes of the tier: instances and brokers that can be killed, stopped and restarted."""

import json
import os
import pathlib
import signal
import subprocess
import sys
import urllib.error
import urllib.request

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent))
from experiment.tier import ADMIN_PORT, GOSSIP_PORT, MQTT_PORT, new_key

COUNT = 3


class Part:
    """A process with a name and an address. Its log is kept when it restarts."""

    def __init__(self, folder, name, address):
        self.name, self.address = name, address
        self.folder = folder / name
        self.folder.mkdir()
        self.log = folder / f"{name}.log"
        self.process = None
        # Whether the process is stopped by SIGSTOP.
        self.hangs = False

    def start(self):
        with open(self.log, "a", encoding="utf-8") as log:
            self.process = subprocess.Popen(self.command(), stdout=log, stderr=log)

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process = None
        self.hangs = False

    def hang(self):
        self.process.send_signal(signal.SIGSTOP)
        self.hangs = True

    def resume(self):
        self.process.send_signal(signal.SIGCONT)
        self.hangs = False

    def has_ended(self):
        """Whether the process has ended by itself, which is always an error."""
        return self.process is not None and self.process.poll() is not None


class Broker(Part):
    def command(self):
        config = self.folder / "mosquitto.conf"
        lines = (f"listener {MQTT_PORT} {self.address}", "user root", "allow_anonymous true", "persistence false", "log_dest stderr")
        config.write_text("\n".join(lines) + "\n")
        return ["mosquitto", "-c", str(config)]


class Instance(Part):
    # Number of the settings in its configuration file. Each number has other weights and limits.
    settings = 0

    def __init__(self, folder, name, address, tier):
        super().__init__(folder, name, address)
        self.tier = tier

    def command(self):
        return [os.environ["TIDEGATE"], "run", "-c", str(self.write())]

    def write(self):
        path = self.folder / "tidegate.toml"
        path.write_text(configuration(self, self.settings))
        return path

    def api(self, what, method="GET", timeout=5):
        request = urllib.request.Request(f"http://{self.address}:{ADMIN_PORT}/api/v1/{what}", method=method)
        with urllib.request.urlopen(request, timeout=timeout) as answer:
            return json.load(answer)

    def endpoints(self):
        return self.api("pools")["pools"][0]["endpoints"]

    def is_ready(self):
        return self.api("status")["members"] == COUNT and all(endpoint["state"] == "up" for endpoint in self.endpoints())

    def reload(self):
        """Writes and reloads the settings. Returns the error message, if any. An instance that has just been started may not answer."""
        self.write()
        try:
            self.api("reload", "POST", 20)
        except urllib.error.HTTPError as error:
            return error.read().decode()
        except OSError:
            pass
        return ""


def configuration(instance, settings):
    tier = instance.tier
    seeds = ", ".join(f'"{other.address}:{GOSSIP_PORT}"' for other in tier.instances)
    endpoints = ", ".join(
        f'{{ address = "{broker.address}:{MQTT_PORT}", weight = {1 + (settings + index) % 3 if settings else 1} }}'
        for index, broker in enumerate(tier.brokers)
    )
    more = (
        f"""[[listeners]]
name = "more"
bind = "{instance.address}:1999"
"""
        if settings % 2
        else ""
    )
    return f"""[instance]
name = "{instance.name}"
workers = 2
[admin]
bind = "{instance.address}:{ADMIN_PORT}"
[log]
access = "errors"
[cluster]
bind = "{instance.address}:{GOSSIP_PORT}"
seeds = [{seeds}]
keys_file = "{tier.folder}/gossip.keys"
[[listeners]]
name = "mqtt"
bind = "{instance.address}:{MQTT_PORT}"
max_connections = {10_000 + settings}
half_closed_timeout = "5s"
[[listeners]]
name = "mqtts"
bind = "{instance.address}:8883"
half_closed_timeout = "5s"
tls = {{ cert = "{tier.folder}/listener.crt", key = "{tier.folder}/listener.key" }}
{more}[pools.brokers]
endpoints = [{endpoints}]
health = {{ interval = "1s" }}
"""


class Tier:
    """All processes of a run, with their files in one folder."""

    def __init__(self, folder):
        self.folder = folder
        self.settings = 0
        self.certificates = 0
        # Processes with clients, which are killed at the end.
        self.client_processes = []
        (folder / "gossip.keys").write_text(new_key() + "\n")
        make_certificates(folder)
        self.show_certificate()
        self.brokers = [Broker(folder, f"broker-{1 + index}", f"127.0.20.{1 + index}") for index in range(COUNT)]
        self.instances = []
        for index in range(COUNT):
            self.instances.append(Instance(folder, f"lb-{1 + index}", f"127.0.10.{1 + index}", self))
        for part in self.parts():
            part.start()

    def parts(self):
        return self.brokers + self.instances

    def find(self, name):
        return next(part for part in self.parts() if part.name == name)

    def show_certificate(self):
        """Replaces the certificate and its key. The key comes first, so for a moment the two files do not match."""
        name = "ab"[self.certificates % 2]
        self.certificates += 1
        for ending in ("key", "crt"):
            new = self.folder / f"listener.{ending}.new"
            new.write_bytes((self.folder / f"{name}.{ending}").read_bytes())
            new.rename(self.folder / f"listener.{ending}")

    def end(self):
        for process in self.client_processes:
            process.kill()
            process.wait()
        for part in self.parts():
            if part.process is not None:
                part.kill()


def make_certificates(folder):
    """Creates a CA, and two certificates with keys for the same name."""
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", "30"]
    run = ["openssl", "req", "-x509", *key]
    authority = ["-subj", "/CN=soak authority", "-keyout", folder / "ca.key", "-out", folder / "ca.crt"]
    subprocess.run([*run, *authority], check=True, capture_output=True)
    for name in "ab":
        names = ["-subj", "/CN=soak.example", "-addext", "subjectAltName=DNS:soak.example", "-addext", "basicConstraints=CA:FALSE"]
        signed = ["-CA", folder / "ca.crt", "-CAkey", folder / "ca.key", "-keyout", folder / f"{name}.key", "-out", folder / f"{name}.crt"]
        subprocess.run([*run, *names, *signed], check=True, capture_output=True)
