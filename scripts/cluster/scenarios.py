#!/usr/bin/env python3
"""Failure scenarios for the cluster that scripts/test-cluster.sh has started, and their effects on clients.

Each scenario causes a failure or a change and waits until the brokers are balanced. Its results have to be within bounds:
  failed    failed connects; the client then tries the next address. Those to a killed instance are left out
  reconnect clients that lost their connection
  lost      QoS 1 messages that were never delivered, in spite of retries; always has to be 0
  seconds   time until the brokers have all clients, evenly spread
  spread    difference between the highest and the lowest number of clients of a broker
The brokers publish their numbers of clients once a second, so `seconds` is accurate to about one second.
"""

import collections
import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator

from pods import Pod

PROJECT = os.environ.get("COMPOSE_PROJECT_NAME", "")
COMPOSE = os.environ.get("COMPOSE", "docker-compose").split()
IDLE, PUBLISHERS = 300, 20
TURNOVER_RATE = 100
POLL = 0.25
# How long the brokers have to stay balanced, seconds. Their counts are up to a second old, so at first they do not show the failure.
STEADY = 2.0

Bounds = collections.namedtuple("Bounds", "failed reconnect seconds spread")


class Missed(Exception):
    """A result outside of its bounds, or a missed deadline."""


def docker(*words, check=True):
    done = subprocess.run(["docker", *words], capture_output=True, text=True, check=False)
    if check and done.returncode:
        raise Missed(f"docker {' '.join(words)}: {done.stderr.strip()}")
    return done.stdout


def containers(service):
    """Returns the ids of the running containers of a service, oldest first."""
    labels = [f"label=com.docker.compose.project={PROJECT}", f"label=com.docker.compose.service={service}"]
    return docker("ps", "--quiet", "--no-trunc", "--filter", labels[0], "--filter", labels[1]).split()[::-1]


def networks_of(container: str) -> dict[str, dict]:
    return json.loads(docker("inspect", container))[0]["NetworkSettings"]["Networks"]


def scale(brokers, instances):
    # Compose scales a service that is not named to one container.
    command = [*COMPOSE, "up", "-d", "--no-recreate", "--scale", f"broker={brokers}", "--scale", f"tidegate={instances}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Missed(f"{' '.join(command)}: {done.stderr.strip()}")


def wait(what, seconds, condition):
    """Polls until `condition` returns a true value, and returns it."""
    deadline = time.monotonic() + seconds
    while True:
        found = condition()
        if found:
            return found
        if time.monotonic() > deadline:
            raise Missed(f"not within {seconds} s: {what}")
        time.sleep(POLL)


def ask(container, what):
    """Runs a tidegate command in the container. Returns its JSON, or None if it fails."""
    answer = docker("exec", container, "/tidegate", what, "--json", check=False)
    try:
        return json.loads(answer)
    except ValueError:
        return None


def members_seen(container):
    answer = ask(container, "members")
    return sum(member["state"] == "alive" for member in answer["members"]) if answer else 0


def eligible_seen(container):
    answer = ask(container, "pools")
    return sum(endpoint["eligible"] for pool in answer["pools"] for endpoint in pool["endpoints"]) if answer else 0


def joined(instance):
    """Returns the number of clients that the instance has connected to a broker, or None if it does not answer."""
    return (ask(instance, "status") or {}).get("joined")


def wait_brokers_answer(run, count):
    """Waits until so many brokers report their number of clients. One that has just been restarted does not."""
    wait(f"the numbers of {count} brokers", 20, lambda: len(run.clients.report()["brokers"]) == count)


def wait_members(count, among=None, seconds=20):
    instances = among or containers("tidegate")
    wait(f"{count} members seen by each", seconds, lambda: all(members_seen(one) == count for one in instances))


def wait_eligible(count, among=None, seconds=20):
    instances = among or containers("tidegate")
    wait(f"{count} brokers eligible on each", seconds, lambda: all(eligible_seen(one) == count for one in instances))


class Clients:
    def __init__(self):
        command = ["docker", "start", "--attach", "--interactive", "tidegate-test-clients"]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def do(self, what, **more):
        self.process.stdin.write(json.dumps({"do": what, **more}) + "\n")
        self.process.stdin.flush()
        line = self.process.stdout.readline()
        if not line:
            raise Missed("the clients' container has ended")
        return json.loads(line)

    def report(self):
        return self.do("report")

    def turnover(self):
        self.do("turnover", rate=TURNOVER_RATE)


def spread(report):
    counts = report["brokers"].values()
    return max(counts) - min(counts) if counts else 0


class Scenario:
    """One row of the table."""

    def __init__(self, name, clients, bounds):
        self.name, self.clients, self.bounds = name, clients, bounds
        self.begin()

    def begin(self):
        """Starts the measurement of this row."""
        # The time starts after the report, because the first report has to wait for the clients' container.
        self.before = self.clients.report()
        self.begun = time.monotonic()
        self.seconds = 0.0
        self.failed_at_killed = 0

    def level(self, brokers, spread_max=None):
        """Waits until `brokers` brokers have all clients, evenly spread, and stores how long that took."""
        spread_max = spread_max or self.bounds.spread
        since = None

        def is_level():
            nonlocal since
            report = self.clients.report()
            counts = report["brokers"]
            complete = len(counts) == brokers and sum(counts.values()) == report["wanted"] == report["open"]
            self.last = report
            if not complete or spread(report) > spread_max:
                since = None
                return False
            since = since or time.monotonic()
            return time.monotonic() - since > STEADY

        try:
            wait(f"level over {brokers} brokers", self.bounds.seconds, is_level)
        except Missed as missed:
            views = "".join("\n" + docker("exec", one, "/tidegate", "pools", check=False) for one in containers("tidegate"))
            raise Missed(f"{missed}; last seen {self.last}{views}") from None
        self.seconds = since - self.begun

    @contextlib.contextmanager
    def noticed(self, victim):
        """For failures that send no FIN or RST: waits until the keep-alive of all clients of the victim has failed.

        Until then, the brokers' counts do not change and look balanced.
        """
        before, held = self.clients.report()["lost_connections"], wait("clients on the victim", 10, lambda: joined(victim))
        yield
        wait(f"the loss of {held} connections", 40, lambda: self.clients.report()["lost_connections"] >= before + held)

    @contextlib.contextmanager
    def killed(self, instance: str) -> Iterator[None]:
        """Kills an instance. Connects to its address are counted apart: they only show how long Docker keeps it in DNS."""
        address = networks_of(instance)[f"{PROJECT}_front"]["IPAddress"]
        before = self.clients.report()["failed_at"].get(address, 0)
        docker("kill", instance)
        yield
        self.failed_at_killed += self.clients.report()["failed_at"].get(address, 0) - before

    @contextlib.contextmanager
    def aside(self):
        """Excludes what is done inside from the seconds of the row."""
        seconds = self.seconds
        yield
        self.seconds = seconds

    def row(self):
        settled = self.clients.do("settle", seconds=20)
        lost = settled["under_way"]
        self.clients.do("publish")
        failed = settled["failed"] - self.before["failed"] - self.failed_at_killed
        why = {cause: count - self.before["why"].get(cause, 0) for cause, count in settled["why"].items()}
        counts = " ".join(str(count) for count in settled["brokers"].values())
        messages = settled["complete"] - self.before["complete"]
        reconnected = settled["lost_connections"] - self.before["lost_connections"]
        print(
            f"| {self.name:<28} | {failed:>6} | {reconnected:>9} | {lost:>4} of {messages:>5} "
            f"| {self.seconds:>7.1f} | {spread(settled):>6} | {counts:<20} |",
            flush=True,
        )
        misses = []
        if failed > self.bounds.failed:
            causes = {cause: count for cause, count in why.items() if count}
            excluded = f"{self.failed_at_killed} more to a killed instance; causes of all: {causes}"
            misses.append(f"{failed} failed connects, at most {self.bounds.failed} are good ({excluded})")
        if reconnected > self.bounds.reconnect:
            misses.append(f"{reconnected} clients lost their connection, at most {self.bounds.reconnect} are good")
        if lost:
            misses.append(f"{lost} messages lost")
        if not messages:
            misses.append("no message was sent at all")
        if self.seconds > self.bounds.seconds:
            misses.append(f"{self.seconds:.1f} s until level, at most {self.bounds.seconds} are good")
        return misses


def start(run):
    run.clients.do("open", idle=IDLE, publishers=PUBLISHERS)
    run.level(3)


def brokers_3_to_5(run):
    scale(5, 3)
    wait_eligible(5)
    run.clients.turnover()
    run.level(5)


def brokers_5_to_2(run):
    scale(2, 3)
    run.level(2)


def brokers_2_to_3(run):
    scale(3, 3)
    wait_eligible(3)
    run.clients.turnover()
    run.level(3)


def tier_3_to_5(run):
    scale(3, 5)
    wait_members(5)
    wait_eligible(3)
    run.clients.turnover()
    run.level(3)


def tier_5_to_2(run):
    scale(3, 2)
    wait_members(2)
    run.level(3)


def tier_2_to_3(run):
    scale(3, 3)
    wait_members(3)
    wait_eligible(3)
    run.clients.turnover()
    run.level(3)


def broker_kill(run):
    victim = containers("broker")[0]
    docker("kill", victim)
    run.level(2)
    back_again(run, victim)


def back_again(run, victim=None):
    """Starts the victim again and gives it its share of the clients, for the next scenario."""
    if victim:
        docker("start", victim)
    wait_members(3)
    wait_eligible(3)
    run.clients.turnover()
    with run.aside():
        run.level(3)


def instance_kill(run):
    victim = containers("tidegate")[0]
    with run.killed(victim):
        run.level(3)
    back_again(run, victim)


def instance_stop(run):
    victim = containers("tidegate")[0]
    docker("stop", victim)
    run.level(3)
    back_again(run, victim)


def instance_pause(run):
    victim, *others = containers("tidegate")
    with run.noticed(victim):
        docker("pause", victim)
    until = time.monotonic() + 60
    try:
        wait_members(2, others)
        run.level(3)
        # Its address is still in DNS. It accepts connections and sends nothing.
        run.clients.turnover()
        wait("the end of the minute", 90, lambda: time.monotonic() > until)
        with run.aside():
            run.level(3)
    finally:
        docker("unpause", victim)
    back_again(run)


@contextlib.contextmanager
def cut(instance, *networks):
    """Disconnects an instance from networks, and connects it again with the same addresses."""
    known = networks_of(instance)
    names = [f"{PROJECT}_{network}" for network in networks]
    for name in names:
        docker("network", "disconnect", name, instance)
    try:
        yield
    finally:
        for name in names:
            aliases = [word for alias in known[name]["Aliases"] or [] for word in ("--alias", alias)]
            docker("network", "connect", "--ip", known[name]["IPAddress"], *aliases, name, instance)


def cut_from_peers(run):
    victim, *others = containers("tidegate")
    with cut(victim, "peers"):
        wait_members(2, others)
        wait_members(1, [victim])
        run.clients.turnover()
        # These are now two separate tiers. Each balances only its own clients.
        run.level(3, spread_max=10)
    back_again(run)


def cut_off(run, *networks):
    """Disconnects an instance from the brokers. It has to close the connections of its clients."""
    victim, *others = containers("tidegate")
    with contextlib.ExitStack() as stack:
        with run.noticed(victim):
            stack.enter_context(cut(victim, *networks))
        if "peers" in networks:
            wait_members(2, others)
        wait_eligible(0, [victim])
        run.level(3)
        wait("an instance without joined clients", 40, lambda: joined(victim) == 0)
    back_again(run)


def cut_from_brokers(run):
    cut_off(run, "back")


def cut_from_both(run):
    cut_off(run, "back", "peers")


def rolling_restart(run):
    for instance in containers("tidegate"):
        docker("restart", "--time", "20", instance)
        wait_members(3)
        wait_eligible(3)
    for broker in containers("broker"):
        docker("restart", "--time", "5", broker)
        wait_brokers_answer(run, 3)
        wait_eligible(3)
    run.clients.turnover()
    run.level(3)


def rollout(run, surge):
    """Replaces all instances as a Kubernetes Deployment does: starts `surge` new ones, then stops as many old ones."""
    old = containers("tidegate")
    while old:
        leaving, old = old[:surge], old[surge:]
        scale(3, 3 + surge)
        wait_members(3 + surge)
        wait_eligible(3)
        docker("stop", *leaving)
        docker("rm", *leaving)
        wait_members(3)
    run.level(3)


def rollout_one_by_one(run):
    rollout(run, surge=1)


def rollout_all_at_once(run):
    rollout(run, surge=3)


def rolling_upgrade(run):
    """Upgrades one instance after the other without a gap. Has to run last, because it replaces the containers by pods."""
    pods = [Pod(docker, f"lb-{number}") for number in (1, 2, 3)]
    wait_members(6, [pod.program for pod in pods])
    wait_eligible(3, [pod.program for pod in pods])
    scale(3, 0)
    wait_members(3, [pod.program for pod in pods])
    run.level(3)
    run.begin()
    for pod in pods:
        former = pod.upgrade()
        wait("the end of the former program", 20, lambda: pod.has_ended(former))
    wait_members(3, [pod.program for pod in pods])
    run.level(3)


# The order matters, because each scenario starts with the instances and brokers of the previous one.
#
# spread: 4 is a little over 1 % of the clients. While 100 clients a second reconnect, tidegate decides with counts that are some
# milliseconds old.
# reconnect: the clients of the removed brokers or instances. That is none if some are added, and about a third for one of three.
# failed: about twice the measured values.
SCENARIOS = [
    (start, Bounds(failed=0, reconnect=0, seconds=15, spread=2)),
    (brokers_3_to_5, Bounds(failed=0, reconnect=0, seconds=30, spread=4)),
    (brokers_5_to_2, Bounds(failed=0, reconnect=210, seconds=30, spread=4)),
    (brokers_2_to_3, Bounds(failed=0, reconnect=0, seconds=30, spread=4)),
    (tier_3_to_5, Bounds(failed=0, reconnect=0, seconds=30, spread=4)),
    # Three of five instances refuse clients, but stay in DNS until they have ended.
    (tier_5_to_2, Bounds(failed=400, reconnect=260, seconds=40, spread=4)),
    (tier_2_to_3, Bounds(failed=0, reconnect=0, seconds=30, spread=4)),
    # Clients that are connecting to the killed broker are sent to another one.
    (broker_kill, Bounds(failed=5, reconnect=115, seconds=40, spread=4)),
    (instance_kill, Bounds(failed=0, reconnect=160, seconds=30, spread=4)),
    (instance_stop, Bounds(failed=80, reconnect=160, seconds=30, spread=4)),
    (instance_pause, Bounds(failed=400, reconnect=260, seconds=40, spread=4)),
    (cut_from_peers, Bounds(failed=0, reconnect=0, seconds=40, spread=4)),
    (cut_from_brokers, Bounds(failed=120, reconnect=160, seconds=40, spread=4)),
    (cut_from_both, Bounds(failed=120, reconnect=160, seconds=40, spread=4)),
    # As in tier_5_to_2, a draining instance refuses clients while it is still in DNS. Each client loses its connection at least twice.
    (rolling_restart, Bounds(failed=400, reconnect=1100, seconds=90, spread=4)),
    # Has to be the last one.
    (rolling_upgrade, Bounds(failed=0, reconnect=0, seconds=30, spread=4)),
]

# These only run if they are named. They compare two kinds of rollout, and test no other failures.
COMPARISONS = [
    # Each client reconnects 1.37 times on average; see "Rollouts" in docs/kubernetes.md.
    (rollout_one_by_one, Bounds(failed=400, reconnect=520, seconds=120, spread=4)),
    (rollout_all_at_once, Bounds(failed=800, reconnect=360, seconds=60, spread=4)),
]


def main(wanted):
    scenarios = SCENARIOS[:-1] + [scenario for scenario in COMPARISONS if scenario[0].__name__ in wanted] + SCENARIOS[-1:]
    names = [scenario.__name__ for scenario, _ in SCENARIOS + COMPARISONS]
    if wanted == ["--list"]:
        print("\n".join(names))
        return 0
    unknown = [name for name in wanted if name not in names]
    if unknown:
        print(f"no such scenario: {', '.join(unknown)}", file=sys.stderr)
        return 64
    wait_members(3)
    wait_eligible(3)
    clients = Clients()
    print(f"| {'scenario':<28} | failed | reconnect | {'lost QoS 1':<13} | seconds | spread | {'clients per broker':<20} |")
    print(f"|{'-' * 30}|-------:|----------:|--------------:|--------:|-------:|{'-' * 22}|", flush=True)
    missed = []
    for scenario, bounds in scenarios:
        # The first scenario connects the clients, so it always runs.
        if wanted and scenario is not start and scenario.__name__ not in wanted:
            continue
        run = Scenario(scenario.__name__, clients, bounds)
        try:
            scenario(run)
            missed += [f"{run.name}: {miss}" for miss in run.row()]
        except Missed as error:
            missed.append(f"{run.name}: {error}")
            break
    for miss in missed:
        print(f"MISSED {miss}")
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
