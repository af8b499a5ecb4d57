"""Plans random faults from a seed, and causes them."""

import dataclasses
import datetime
import subprocess
import urllib.error

from crowd import BANNED_PREFIX

# Minimum time between two faults of the same process, seconds, so that it can recover.
REST = 4


@dataclasses.dataclass(frozen=True)
class Fault:
    at: float
    until: float
    what: str
    victim: str

    def __str__(self):
        return f"{self.victim} {self.what}"


def plan(random, seconds, instances, brokers):
    """Returns the faults in order. Several can happen at a time, but at least one broker and one instance always work.

    The first instance is never killed, so that a slow leak shows in one process.
    """
    kinds = (
        ("killed", brokers),
        ("stopped", brokers),
        ("killed", instances[1:]),
        ("stopped", instances),
        ("lossy", ["network"]),
        ("changed", ["settings"]),
        ("renewed", ["certificate"]),
        ("banned", ["strangers"]),
    )
    faults, busy, at = [], {}, 2.0
    while at < seconds - 2:
        what, victims = random.choice(kinds)
        victim = random.choice(victims)
        until = min(at + random.uniform(1, 8), seconds)
        kin = next((group for group in (instances, brokers) if victim in group), [victim])
        under_way = [name for name in kin if busy.get(name, 0) > at]
        if victim not in under_way and len(under_way) < max(1, len(kin) - 1):
            busy[victim] = until + REST
            faults.append(Fault(at, until, what, victim))
        at += random.uniform(0.5, 5)
    return faults


class FaultInjector:
    """Begins and ends faults. `refused` has the errors that occurred."""

    def __init__(self, tier):
        self.tier = tier
        self.refused = []

    def begin(self, fault):
        self.note(f"{fault}")
        self.do(
            {
                "killed": lambda: self.tier.find(fault.victim).kill(),
                "stopped": lambda: self.tier.find(fault.victim).hang(),
                "lossy": lose_packets,
                "changed": self.change_settings,
                "renewed": self.tier.show_certificate,
                "banned": lambda: self.order(f"bans?cidr={BANNED_PREFIX}.0/24&reason=soak", "POST"),
            }[fault.what]
        )

    def end(self, fault):
        self.note(f"{fault} no more")
        self.do(
            {
                "killed": lambda: self.tier.find(fault.victim).start(),
                "stopped": lambda: self.tier.find(fault.victim).resume(),
                "lossy": lose_none,
                "banned": lambda: self.order(f"bans/{BANNED_PREFIX}.0/24", "DELETE"),
            }.get(fault.what, lambda: None)
        )

    def note(self, what):
        """Logs a fault, with the time in the format of the instances' logs."""
        now = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        with open(self.tier.folder / "faults.log", "a", encoding="utf-8") as log:
            log.write(f"{now} {what}\n")

    def do(self, action):
        try:
            action()
        except (OSError, RuntimeError) as error:
            self.refused.append(f"{type(error).__name__}: {error}")

    def awake(self):
        return [instance for instance in self.tier.instances if instance.process and not instance.hangs]

    def order(self, what, method):
        """Sends an order to the first instance that answers. One that has just been started may not answer yet."""
        for instance in self.awake():
            try:
                return instance.api(what, method)
            except urllib.error.HTTPError as error:
                raise RuntimeError(f"{method} {what}: {error.read().decode()}") from error
            except OSError:
                continue
        raise RuntimeError(f"{method} {what}: nobody answers")

    def change_settings(self, to=None):
        """Reloads all running instances with new settings. The others load them when they start, or at the next change."""
        self.tier.settings = self.tier.settings + 1 if to is None else to
        for instance in self.tier.instances:
            instance.settings = self.tier.settings
        for instance in self.awake():
            against = instance.reload()
            if against:
                raise RuntimeError(f"{instance.name} refuses its new settings: {against}")


def lose_packets():
    """Drops one in fifty packets, gossip and API requests included. Also delays all packets, if the kernel supports it."""
    rules = (
        "add table inet soak\nadd chain inet soak in { type filter hook input priority 0; }\n"
        "add rule inet soak in numgen random mod 100 < 2 drop\n"
    )
    subprocess.run(["nft", "-f", "-"], text=True, check=True, input=rules)
    subprocess.run(["tc", "qdisc", "add", "dev", "lo", "root", "netem", "delay", "10ms", "5ms"], capture_output=True, check=False)


def lose_none():
    subprocess.run(["nft", "delete", "table", "inet", "soak"], check=True)
    subprocess.run(["tc", "qdisc", "del", "dev", "lo", "root"], capture_output=True, check=False)
