#!/usr/bin/env python3
"""Simulates incidents on tidegate clusters, while a Prometheus with the rules in deploy/prometheus records them.

  incidents.py TIDEGATE FOLDER [--minutes 16] [--only NAME]...

Each incident has its own cluster, with real mosquitto brokers, and devices that connect, stay for a while and reconnect. All clusters run
in parallel in one network namespace. The incidents begin after three minutes. Afterwards, FOLDER contains the Prometheus database, the
logs, and recorded.json with the samples of the metrics that the rules use. incident_tests.py generates the promtool tests from it.

Needs root and Debian's packages prometheus, mosquitto, dnsmasq-base, faketime, nftables and openssl.
"""

import argparse
import asyncio
import contextlib
import json
import os
import pathlib
import random
import shutil
import signal
import ssl
import subprocess
import sys
import time
import urllib.parse
import urllib.request

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "scripts/acceptance"))
from mqtt import packet, read_packet, text

BEGIN_S = 180
SCRAPE_S = 15
PROMETHEUS = "127.26.0.1:9090"
FAKETIME = "/usr/lib/x86_64-linux-gnu/faketime/libfaketime.so.1"


def run(*words, **options):
    subprocess.run([str(word) for word in words], check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, **options)


class Tier:
    """Instances, brokers and devices of one incident."""

    instances = 3
    brokers = 3
    devices = 20
    stay = (20, 60)
    back = (1, 5)
    pool = ""
    extra = ""
    tls = False
    # The alert that fires, and after how many seconds at the latest. No other may fire at any time.
    alert: tuple[str, int] | None = None

    def __init__(self, number, options):
        self.number = number
        self.name = type(self).__name__.lower().replace("_", "-")
        self.tidegate = options.tidegate
        self.folder = options.folder / self.name
        self.folder.mkdir(parents=True)
        self.processes = {}
        self.tasks = []
        self.context = None

    def address(self, last):
        return f"127.26.{self.number}.{last}"

    def start(self, name, *words, **environment):
        with (self.folder / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(
                [str(word) for word in words],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                cwd=self.folder,
                env=os.environ | environment,
                start_new_session=True,
            )

    def stop(self, name, how=signal.SIGKILL):
        process = self.processes.pop(name)
        process.send_signal(how)
        process.wait()

    def broker(self, index, *lines):
        file = self.folder / f"broker-{index}.conf"
        lines = lines or ("allow_anonymous true",)
        listener = f"listener 1883 {self.address(21 + index)}"
        file.write_text("\n".join(["user root", "persistence false", "log_dest stderr", listener, *lines]) + "\n")
        self.start(f"broker-{index}", "mosquitto", "-c", file)

    def start_brokers(self):
        for index in range(self.brokers):
            self.broker(index)

    def endpoints(self):
        return "endpoints = " + json.dumps([f"{self.address(21 + index)}:1883" for index in range(self.brokers)])

    def configuration(self, index):
        address = self.address(1 + index)
        listener = (
            f'[[listeners]]\nname = "mqtts"\npool = "emqx"\nbind = "{address}:8883"\ntls = {{ cert = "server.crt", key = "server.key" }}\n'
        )
        return f"""
[instance]
name = "lb-{1 + index}"
workers = 1
[admin]
bind = "{address}:9090"
[log]
access = "errors"
[cluster]
bind = "{address}:7946"
seeds = ["{self.address(1)}:7946", "{self.address(2)}:7946"]
keys_file = "{self.folder}/gossip.keys"
[[listeners]]
name = "mqtt"
pool = "emqx"
bind = "{address}:1883"
{listener if self.tls else ""}
{self.extra}
[pools.emqx]
{self.endpoints()}
{self.pool}
"""

    def instance(self, index, **environment):
        home = self.folder / f"lb-{1 + index}"
        home.mkdir(exist_ok=True)
        (home / "tidegate.toml").write_text(self.configuration(index))
        for file in ("server.crt", "server.key"):
            if self.tls:
                shutil.copy(self.folder / file, home / file)
        self.start(home.name, self.tidegate, "run", "-c", home / "tidegate.toml", **environment)

    async def device(self, name, stay=None, back=None, login=None, hosts=None):
        """Runs a client that always reconnects."""
        flags, credentials = 0x02, b""
        if login:
            flags, credentials = 0xC2, text(login[0].encode()) + text(login[1].encode())
        connect = packet(0x10, text(b"MQTT") + bytes([4, flags, 0, 60]) + text(name.encode()) + credentials)
        while True:
            writer = None
            with contextlib.suppress(OSError, EOFError, TimeoutError):
                host = self.address(1 + random.choice(hosts or range(self.instances)))
                port = 8883 if self.context else 1883
                async with asyncio.timeout(20):
                    reader, writer = await asyncio.open_connection(host, port, ssl=self.context)
                    writer.write(connect)
                    _, body = await read_packet(reader)
                if body[1] == 0:
                    async with asyncio.timeout(random.uniform(*(stay or self.stay))):
                        await reader.read(1)
            if writer:
                writer.close()
            await asyncio.sleep(random.uniform(*(back or self.back)))

    def add(self, work):
        self.tasks.append(asyncio.create_task(work))

    def prepare(self):
        """Creates the files that the incident needs."""

    async def strike(self):
        """Causes the incident."""

    async def live(self):
        run(self.tidegate, "keygen", self.folder / "gossip.keys")
        self.prepare()
        self.start_brokers()
        await asyncio.sleep(1)
        for index in range(self.instances):
            self.instance(index)
        await asyncio.sleep(10)
        for number in range(self.devices):
            self.add(self.device(f"meter-{number}"))
        await asyncio.sleep(BEGIN_S - 11)
        print(f"{time.strftime('%H:%M:%S')} {self.name}", flush=True)
        await self.strike()

    def end(self):
        for task in self.tasks:
            task.cancel()
        for process in self.processes.values():
            with contextlib.suppress(ProcessLookupError):
                process.send_signal(signal.SIGCONT)
                process.kill()


class Dead_Broker(Tier):
    """The process of a broker ends."""

    alert = "TidegateEndpointOut", 180

    async def strike(self):
        self.stop("broker-0")


class Hung_Broker(Tier):
    """A broker hangs. Its port still accepts connections, so the default health check succeeds."""

    alert = "TidegateEndpointOut", 210

    async def strike(self):
        self.processes["broker-0"].send_signal(signal.SIGSTOP)


class No_Broker(Tier):
    """The processes of all brokers end."""

    alert = "TidegateNoEndpoint", 120

    async def strike(self):
        for index in range(self.brokers):
            self.stop(f"broker-{index}")


class Spare_Cluster(No_Broker):
    """All brokers of a pool end, and its clients go to another pool."""

    alert = "TidegatePoolFallback", 120

    def configuration(self, index):
        spare = f'[pools.spare]\nendpoints = ["{self.address(21 + self.brokers)}:1883"]\n'
        return f'{super().configuration(index)}fallback = "spare"\n{spare}'

    def start_brokers(self):
        super().start_brokers()
        self.broker(self.brokers)


class Brokers_Out_Of_Reach(Tier):
    """One instance loses its way to all brokers."""

    alert = "TidegateNoEndpoint", 120

    def configuration(self, index):
        return f'{super().configuration(index)}source_addresses = ["{self.address(1 + index)}"]\n'

    async def strike(self):
        run("nft", "add", "rule", "inet", "cut", "out", "ip", "saddr", self.address(3), "tcp", "dport", "1883", "drop")


class Broker_Upgrade(Tier):
    """Not an incident: each broker is away for half a minute."""

    async def strike(self):
        for index in range(self.brokers):
            self.stop(f"broker-{index}", signal.SIGTERM)
            await asyncio.sleep(30)
            self.broker(index)
            await asyncio.sleep(60)


class Dead_Instance(Tier):
    """The process of an instance ends."""

    alert = "TidegateInstanceDown", 165

    async def strike(self):
        self.stop("lb-3")


class Instance_Upgrade(Tier):
    """Not an incident: each instance is restarted, without a handover."""

    async def strike(self):
        for index in range(self.instances):
            self.stop(f"lb-{1 + index}", signal.SIGTERM)
            self.instance(index)
            await asyncio.sleep(60)


class Cut_Off(Tier):
    """A firewall rule drops the messages between one member and the others."""

    alert = "TidegateMembersDisagree", 165

    async def strike(self):
        lost = self.address(3)
        for rule in (f"ip saddr {lost} udp dport 7946 drop", f"ip daddr {lost} udp dport 7946 drop"):
            run("nft", "add", "rule", "inet", "cut", "out", *rule.split())


class Dns_Gone(Tier):
    """The name server of the brokers' names has ended."""

    alert = "TidegateDiscoveryStale", 345
    extra = '[dns]\nservers = ["127.26.{}.53:5353"]\n'

    def endpoints(self):
        return 'discover = "dns+a://emqx.internal:1883"'

    def prepare(self):
        self.extra = self.extra.format(self.number)
        hosts = [f"{self.address(21 + index)} emqx.internal\n" for index in range(self.brokers)]
        (self.folder / "hosts").write_text("".join(hosts))
        words = f"dnsmasq -k -C /dev/null -p 5353 -a {self.address(53)} --bind-interfaces --no-resolv --no-hosts --local-ttl=5 -u root"
        self.start("dns", *words.split(), f"--addn-hosts={self.folder}/hosts", "--local=/internal/", "--pid-file=", "--log-facility=-")

    async def strike(self):
        self.stop("dns")


class Clock(Tier):
    """The clock of one instance jumps by ten minutes."""

    alert = "TidegateClockSkew", 345

    def instance(self, index, **environment):
        if index == 2:
            file = self.folder / "clock"
            if not file.exists():
                file.write_text("+0\n")
            fake = {"FAKETIME_TIMESTAMP_FILE": str(file), "FAKETIME_NO_CACHE": "1", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
            environment = {"LD_PRELOAD": FAKETIME} | fake
        super().instance(index, **environment)

    async def strike(self):
        (self.folder / "clock").write_text("+600\n")


class Clock_At_Start(Clock):
    """One instance restarts with a clock that is ten minutes ahead. The others ignore it."""

    alert = "TidegateMembersDisagree", 165

    async def strike(self):
        await super().strike()
        self.stop("lb-3", signal.SIGTERM)
        self.instance(2)


class Same_Id(Tier):
    """Two devices with one client id: the broker closes one when the other connects."""

    alert = "TidegateClientIdTaken", 420

    def start_brokers(self):
        others = [f"listener 1883 {self.address(21 + index)}" for index in range(1, self.brokers)]
        self.broker(0, *others, "allow_anonymous true")

    async def strike(self):
        for _ in range(2):
            self.add(self.device("meter-7-copied", (600, 600), (0.2, 1)))


class Loop(Tier):
    """Not worth an alert: a device that leaves at once and comes back, five times a second. The status page shows it."""

    async def strike(self):
        self.add(self.device("meter-loop", (0.01, 0.02), (0.1, 0.2)))


class Logins(Tier):
    """Base class for incidents with brokers that require a password. The subclasses make logins fail."""

    def start_brokers(self):
        file = self.folder / "passwords"
        run("mosquitto_passwd", "-b", "-c", file, "meter", "right")
        file.chmod(0o644)
        for index in range(self.brokers):
            self.broker(index, "allow_anonymous false", f"password_file {file}")

    def device(self, name, stay=None, back=None, login=("meter", "right"), hosts=None):
        return super().device(name, stay, back, login, hosts)


class Guessed_Passwords(Logins):
    """One client tries five passwords a second."""

    alert = "TidegateClientsRefused", 720

    async def strike(self):
        for number in range(5):
            self.add(self.device(f"guess-{number}", None, (0.8, 1.2), ("meter", f"wrong-{number}")))


class No_Logins(Logins):
    """The brokers refuse everybody, as they do when their user database fails."""

    alert = "TidegateClientsLost", 420

    async def strike(self):
        run("mosquitto_passwd", "-b", "-c", self.folder / "passwords", "nobody", "new")
        (self.folder / "passwords").chmod(0o644)
        for index in range(self.brokers):
            self.processes[f"broker-{index}"].send_signal(signal.SIGHUP)


class Storm(Tier):
    """Not worth an alert: all devices lose their connection at once, and come back within seconds. `admission` makes them wait."""

    devices = 600
    stay = (600, 1200)
    back = (0, 5)
    pool = "admission = { connects_per_second = 20 }"

    async def strike(self):
        for task in self.tasks:
            task.cancel()
        await asyncio.sleep(0.5)
        self.tasks.clear()
        for number in range(self.devices):
            self.add(self.device(f"meter-{number}"))


class Certificate(Tier):
    """The certificate of the listener expires, and nobody has renewed it."""

    alert = "TidegateCertificateExpires", 0
    tls = True

    def prepare(self):
        # The certificate is valid for ninety days and expires shortly after the incident begins.
        begin = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(time.time() - 90 * 86400 + BEGIN_S + 20))
        subject = ["-nodes", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-subj", "/CN=mqtt.example", "-addext"]
        files = ["-keyout", self.folder / "server.key", "-out", self.folder / "server.crt"]
        environment = os.environ | {"LD_PRELOAD": FAKETIME, "FAKETIME": f"@{begin}"}
        run("openssl", "req", "-x509", "-days", "90", *subject, "subjectAltName=DNS:mqtt.example", *files, env=environment)
        self.context = ssl.create_default_context(cafile=self.folder / "server.crt")
        self.context.check_hostname = False


class Full_Disk(Tier):
    """The disk with logs and state is full, and an operator bans an address. Clients do not notice; the status page shows it."""

    def prepare(self):
        for index in range(self.instances):
            home = self.folder / f"lb-{1 + index}"
            home.mkdir()
            run("mount", "-t", "tmpfs", "-o", "size=1m", "none", home)

    async def strike(self):
        for index in range(self.instances):
            with contextlib.suppress(OSError), (self.folder / f"lb-{1 + index}/full").open("wb", buffering=0) as file:
                while file.write(b"x" * 4096):
                    pass
        run(self.tidegate, "ban", "192.0.2.7", "--admin", f"http://{self.address(1)}:9090")


class Memory(Tier):
    """The memory limit is below what the instances use."""

    alert = "TidegateInstanceFull", 105

    async def strike(self):
        for index in range(self.instances):
            file = self.folder / f"lb-{1 + index}/tidegate.toml"
            file.write_text(f'limits = {{ memory = "4MiB" }}\n{file.read_text()}')
            self.processes[f"lb-{1 + index}"].send_signal(signal.SIGHUP)


class Mistake(Tier):
    """Every instance gets a new file with a typing error, and the service is reloaded."""

    alert = "TidegateFileNotInForce", 645

    async def strike(self):
        for index in range(self.instances):
            file = self.folder / f"lb-{1 + index}/tidegate.toml"
            file.write_text(file.read_text().replace("endpoints", "endpoint"))
            self.processes[f"lb-{1 + index}"].send_signal(signal.SIGHUP)


class Proxy_Header(Tier):
    """After a change at the pool, the brokers get a header that they do not understand."""

    alert = "TidegateConnectsFail", 180

    async def strike(self):
        for index in range(self.instances):
            file = self.folder / f"lb-{1 + index}/tidegate.toml"
            file.write_text(file.read_text() + 'proxy_protocol = "v2"\n')
            self.processes[f"lb-{1 + index}"].send_signal(signal.SIGHUP)


def tiers(kind=Tier):
    for below in kind.__subclasses__():
        if below is not Logins:
            yield below
        yield from tiers(below)


def start_prometheus(folder, playing):
    rules = folder / "rules.yml"
    shutil.copy(ROOT / "deploy/prometheus/rules.yml", rules)
    targets = [
        {"targets": [f"{tier.address(1 + index)}:9090" for index in range(tier.instances)], "labels": {"namespace": tier.name}}
        for tier in playing
    ]
    settings = {
        "global": {"scrape_interval": f"{SCRAPE_S}s", "evaluation_interval": f"{SCRAPE_S}s"},
        "rule_files": ["rules.yml"],
        "scrape_configs": [{"job_name": "tidegate", "static_configs": targets}],
    }
    (folder / "prometheus.yml").write_text(json.dumps(settings))
    with (folder / "prometheus.log").open("wb") as log:
        words = ["prometheus", f"--config.file={folder}/prometheus.yml", f"--storage.tsdb.path={folder}/data"]
        return subprocess.Popen([*words, f"--web.listen-address={PROMETHEUS}"], stdout=log, stderr=log)


def ask(path, **query):
    with urllib.request.urlopen(f"http://{PROMETHEUS}/api/v1/{path}?{urllib.parse.urlencode(query)}", timeout=60) as answer:
        return json.load(answer)["data"]


def record(folder, minutes, began):
    """Saves all scraped series and the alerts, as [seconds since the start, value]."""
    found = []
    for series in ask("query", query=f'{{namespace=~".+"}}[{minutes + 1}m]')["result"]:
        found.append([series["metric"], [[round(at - began, 1), value] for at, value in series["values"]]])
    (folder / "recorded.json").write_text(json.dumps({"began": began, "series": found}))
    (folder / "rules.json").write_text(json.dumps(ask("rules"), indent=1))
    print(f"{len(found)} series in {folder}/recorded.json", flush=True)


async def main(options):
    run("ip", "link", "set", "lo", "up")
    run("nft", "add", "table", "inet", "cut")
    run("nft", "add", "chain", "inet", "cut", "out", "{ type filter hook output priority 0; }")
    wanted = [kind for kind in tiers() if not options.only or kind.__name__.lower().replace("_", "-") in options.only]
    playing = [kind(1 + number, options) for number, kind in enumerate(wanted)]
    prometheus = None
    began = time.time()
    lives = asyncio.gather(*(tier.live() for tier in playing))
    try:
        await asyncio.sleep(5)
        prometheus = start_prometheus(options.folder, playing)
        await asyncio.sleep(60 * options.minutes - 5)
        if lives.done():
            lives.result()
        record(options.folder, options.minutes, began)
    finally:
        lives.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await lives
        for tier in playing:
            tier.end()
        if prometheus:
            prometheus.terminate()
            prometheus.wait()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tidegate", type=pathlib.Path)
    parser.add_argument("folder", type=pathlib.Path)
    parser.add_argument("--minutes", type=int, default=16)
    parser.add_argument("--only", action="append")
    arguments = parser.parse_args()
    arguments.tidegate, arguments.folder = arguments.tidegate.resolve(), arguments.folder.resolve()
    if "INCIDENTS" not in os.environ:
        os.environ["INCIDENTS"] = "own"
        os.execvp("unshare", ["unshare", "--net", "--mount", sys.executable, *sys.argv])
    asyncio.run(main(arguments))
