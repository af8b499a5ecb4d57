"""Failure scenarios and their effects on clients. Run as a module, it prints their names.

Each scenario causes a failure or a change and waits until the brokers are balanced. Its results have to be within bounds:
  failed    failed connects; the client then tries the next address. Those to a killed instance are left out
  reconnect clients that lost their connection
  lost      QoS 1 messages that were never delivered, in spite of retries; always has to be 0
  seconds   time until the brokers have all clients, evenly spread
  spread    difference between the highest and the lowest number of clients of a broker
The brokers publish their numbers of clients once a second, so `seconds` is accurate to about one second.
"""

import contextlib
import time

from .cluster import (
    PROJECT,
    Bounds,
    Scenario,
    containers,
    docker,
    joined,
    networks_of,
    scale,
    wait,
    wait_brokers_answer,
    wait_eligible,
    wait_members,
)
from .pods import Pod

IDLE, PUBLISHERS = 300, 20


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


def own_name(run: Scenario) -> None:
    """A stop and a death, for clients that use one address."""
    run.clients.do("name", own=True)
    instance_stop(run)
    instance_kill(run)
    run.clients.do("name", own=False)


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
    (own_name, Bounds(failed=0, reconnect=320, seconds=90, spread=4)),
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


if __name__ == "__main__":
    print("\n".join(scenario.__name__ for scenario, _ in SCENARIOS + COMPARISONS))
