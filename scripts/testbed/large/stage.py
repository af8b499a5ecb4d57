"""The fleet and two instances in the guest. It measures, judges and prints each step. All times are those of the guest's clock."""

import contextlib
import json
import time
from collections.abc import Callable, Iterator

from ..loadgen import Loadgen
from ..process import SetupError
from . import kernel, verdict
from .balancers import Balancer, BalancerError, HAProxy, Tidegate, write_files
from .plan import BROKERS, PLAIN_PORT, TLS_PORT, WORKERS, Plan
from .verdict import Counts

# Begins the first line of a step.
STEP_MARK = "== "
POLL_S = 0.5
PROGRESS_S = 30
# The instances have probed their brokers and found each other by then.
START_S = 8
# Closes and warnings that a step has caused may come a moment after its end.
AFTERMATH_S = 3
WARNINGS_SHOWN = 6


def note(text: str) -> None:
    print(f"   {text}")


class Stage:
    def __init__(self, plan: Plan) -> None:
        self.plan = plan
        self.devices = 0
        self.faults: list[str] = []
        self.step_name = "start"
        self._judged = Counts()
        self.fleet = Loadgen("fleet", *BROKERS)
        write_files()
        kind = HAProxy if plan.is_haproxy else Tidegate
        # The first instance has all clients until it stops.
        self.first: Balancer = kind(0, plan)
        self.instances: list[Balancer] = [self.first, kind(1, plan)]

    def start(self) -> None:
        with self.step("start"):
            note(f"{WORKERS} workers, transparent huge pages: {kernel.HUGE_PAGES.read_text().strip()}")
            note(f"{kernel.local_ports()} local ports, {len(self.first.sources) or 'no'} source_addresses")
            note(f"netdev_max_backlog {kernel.sysctl('net.core.netdev_max_backlog')[0]}, tcp_mem {kernel.sysctl('net.ipv4.tcp_mem')}")
            for instance in self.instances:
                instance.start()
            self.announce(self.first)
            self.sleep(START_S)
            # Without a member, nobody could take the instance for lost.
            if isinstance(self.first, Tidegate) and self.instances[1].name not in self.first.command("members"):
                raise SetupError("the two instances have not found each other")

    def announce(self, instance: Balancer) -> None:
        """Gives the devices the addresses of an instance."""
        self.fleet.request(f"instance {instance.address}:{PLAIN_PORT} {instance.address}:{TLS_PORT}")

    def add(self, kind: str, count: int) -> None:
        self.devices += count
        self.fleet.request(f"add {kind} {count}")

    def counts(self) -> Counts:
        reply = json.loads(self.fleet.request("counts"))
        return Counts(**reply["devices"], **reply["brokers"])

    def fail(self, *faults: str) -> None:
        for fault in faults:
            note(f"FAULT: {fault}")
            self.faults.append(f"{self.step_name}: {fault}")

    def sleep(self, seconds: float) -> None:
        time.sleep(seconds)
        for instance in self.instances:
            instance.check_alive()

    def until(self, condition: Callable[[], bool], extra_s: float = 0, interval_s: float = POLL_S) -> bool:
        """Waits for as long as the fleet's size justifies, and `extra_s`. Returns whether the condition holds."""
        began = reported = time.monotonic()
        while not condition():
            now = time.monotonic()
            if now - began > self.plan.patience_s + extra_s:
                return False
            if now - reported > PROGRESS_S:
                reported = now
                self.report_progress(now - began)
            self.sleep(interval_s)
        return True

    def settle(self) -> None:
        """Waits until all expected closes have come and all devices are in. The step's verdict has a fault if they are not."""
        self.until(lambda: self.counts().is_settled(self.devices))

    def report_progress(self, seconds: float) -> None:
        counts = self.counts()
        note(f"after {seconds:.0f} s: {counts.connected} connected, {counts.closed_without_cause} closed without a cause in this run")

    @contextlib.contextmanager
    def step(self, name: str, *, closes: str = "none", allows_wills: bool = False) -> Iterator[None]:
        """`closes` names the devices that the step closes once, as `expect` of `loadgen fleet` does."""
        print(f"{STEP_MARK}{name}")
        self.step_name = name
        self.fleet.request(f"expect {closes}")
        began = time.monotonic()
        busy_s = kernel.busy_s()
        dropped = kernel.dropped_packets()
        cpu_s = [instance.cgroup.cpu_s() for instance in self.instances]
        try:
            yield
            self.settle()
            note(f"took {time.monotonic() - began:.1f} s")
            self.sleep(AFTERMATH_S)
        finally:
            after = self.counts()
            note(_describe(self._judged, after))
            note(f"guest: {kernel.busy_s() - busy_s:.2f} s of CPU, {kernel.dropped_packets() - dropped} packets dropped")
            for instance, earlier_s in zip(self.instances, cpu_s, strict=True):
                if instance is self.first or self.first.is_stopped:
                    note(f"{instance.name}: {instance.cgroup.cpu_s() - earlier_s:.2f} s of CPU; {instance.cgroup.memory()}")
                self._judge_log(instance)
            # From the last verdict on, so that nothing is missed between two steps.
            self.fail(*verdict.of_fleet(self._judged, after, self.devices, allows_wills=allows_wills))
            self._judged = after
        unnoticed = verdict.of_sockets(kernel.established_sockets(), after.connected)
        self.fail(*unnoticed)
        if unnoticed or not after.is_settled(self.devices):
            raise BalancerError("the fleet has not recovered, so further steps would only repeat these faults")

    @contextlib.contextmanager
    def planned_close(self, name: str, closes: str) -> Iterator[None]:
        """A step in which each closed device gets its will, or with holds none does."""
        before = self._judged
        with self.step(name, closes=closes, allows_wills=not self.plan.has_holds):
            yield
        if not self.plan.has_holds:
            self.fail(*verdict.of_plain_closes(before, self._judged))

    def _judge_log(self, instance: Balancer) -> None:
        warnings = instance.take_warnings()
        for line in warnings[:WARNINGS_SHOWN]:
            note(f"{instance.name}: {line[:300]}")
        if len(warnings) > WARNINGS_SHOWN:
            note(f"{instance.name}: {len(warnings) - WARNINGS_SHOWN} more warnings")
        self.fail(*verdict.of_warnings(warnings))


def _describe(before: Counts, after: Counts) -> str:
    return (
        f"fleet: {after.connected} connected ({'/'.join(map(str, after.sessions))}), "
        f"{after.closed_with_cause - before.closed_with_cause} closed with a cause, "
        f"{after.closed_without_cause - before.closed_without_cause} without, "
        f"{after.wills - before.wills} wills, {after.failed_attempts - before.failed_attempts} failed attempts"
    )
