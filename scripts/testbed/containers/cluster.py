"""The containers of the cluster and of its clients, and the measurement of one scenario."""

import collections
import contextlib
import json
import os
import subprocess
import time
from collections.abc import Iterator

PROJECT = os.environ.get("COMPOSE_PROJECT_NAME", "")
COMPOSE = os.environ.get("COMPOSE", "docker-compose").split()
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
        """Prints the results, and returns those that are out of their bounds."""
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
