"""The three scenarios and their steps. The guest's init runs this module."""

import json
import os
import time
import traceback
from collections.abc import Callable
from pathlib import Path

from ..process import SetupError
from ..runs import Verdict
from . import kernel, verdict
from .balancers import BalancerError, Tidegate
from .plan import Plan
from .stage import Stage, note

PLAN_FILE = "/etc/plan.json"
# Begins the last line, and is followed by the name of a Verdict.
VERDICT_MARK = "verdict: "

COMMANDS = ("status", "pools", "members", "top --once", "why device-0", "clients", "clients --sort bytes --limit 1000")
SCRAPES = 2
# The allocator has returned the memory of a storm by then.
DECAY_S = 15
# The kernel keeps no peak of the sockets' memory, and they can fill a cgroup in half a second.
SAMPLE_S = 0.1
# For so long, an old process has to keep its clients.
KEPT_S = 30


def day(stage: Stage) -> None:
    stage.start()
    storm(stage, plain=stage.plan.clients - stage.plan.tls_clients, tls=stage.plan.tls_clients)
    stay_quiet(stage)
    message_to_all(stage)
    if isinstance(stage.first, Tidegate):
        query(stage, stage.first)
        with stage.step("reload"):
            stage.first.command("reload")
        upgrade(stage, stage.first)
        message_to_all(stage)
    else:
        note("left out for HAProxy: commands, reload and upgrade. Its old process would simply keep the connections")
    empty(stage, broker=0)
    with stage.step("a killed broker", closes="1"):
        note("rate lowered: the devices come back as in the storm")
        stage.fleet.request("kill 1")
    stop(stage)


def quiet_and_upgrade(stage: Stage) -> None:
    stage.start()
    unused = stage.first.cgroup.memory()
    bytes_each = []
    for size in (stage.plan.clients // 10, stage.plan.clients):
        storm(stage, plain=size - stage.devices)
        stage.sleep(DECAY_S)
        memory = stage.first.cgroup.memory()
        bytes_each.append((memory.total - unused.total) / size)
        note(f"bytes for each of {size} connections: cgroup {bytes_each[-1]:.0f}, process {(memory.process - unused.process) / size:.0f}")
    stage.fail(*verdict.of_memory(*bytes_each))
    stay_quiet(stage)
    if isinstance(stage.first, Tidegate):
        upgrade(stage, stage.first)
    else:
        note("left out for HAProxy: the upgrade")
    message_to_all(stage)


def firmware(stage: Stage) -> None:
    plan = stage.plan
    stage.first.cgroup.limit(plan.limit_mib)
    stage.start()
    storm(stage, plain=plan.clients, slow=plan.receivers)
    socket_bytes = [0]

    def have_ended() -> bool:
        socket_bytes.append(stage.first.cgroup.memory().sockets)
        return not stage.counts().downloading

    with stage.step(f"firmware in {plan.limit_mib} MiB", closes="slow", allows_wills=True):
        note(f"{plan.receivers} receivers read {plan.firmware_bytes} bytes each, {plan.read_bytes_per_second} a second")
        stage.fleet.request(f"firmware {plan.firmware_bytes} {plan.read_bytes_per_second}")
        try:
            if not stage.until(have_ended, extra_s=4 * plan.firmware_bytes / plan.read_bytes_per_second, interval_s=SAMPLE_S):
                raise BalancerError(f"{stage.counts().downloading} downloads have neither finished nor been closed")
        finally:
            # Receivers may be closed, but need not be.
            stage.fleet.request("expect none")
            note(f"{stage.counts().downloads} of {plan.receivers} downloads have finished")
            note(f"largest sample of sock: {max(socket_bytes) >> 20} MiB, {max(socket_bytes) // plan.receivers} bytes for each receiver")
    if kernel.has_reached_tcp_mem():
        raise SetupError("the guest has reached net.ipv4.tcp_mem, which may have protected the cgroup")
    message_to_all(stage)


SCENARIOS: dict[str, Callable[[Stage], None]] = {"day": day, "quiet-and-upgrade": quiet_and_upgrade, "firmware": firmware}


def storm(stage: Stage, **counts: int) -> None:
    with stage.step(f"storm of {' and '.join(f'{count} {kind}' for kind, count in counts.items())} clients"):
        note("rate lowered: the devices connect in batches, as fast as the guest's core allows")
        for kind, count in counts.items():
            stage.add(kind, count)


def stay_quiet(stage: Stage) -> None:
    with stage.step(f"{stage.plan.quiet_minutes} quiet minutes"):
        for minute in range(1, stage.plan.quiet_minutes + 1):
            stage.sleep(60)
            stage.report_progress(60 * minute)


def message_to_all(stage: Stage) -> None:
    with stage.step("a message to all"):
        note("rate lowered: the brokers send it in batches")
        earlier = stage.counts().acknowledged
        stage.fleet.request("publish")
        have_all = stage.until(lambda: stage.counts().acknowledged - earlier >= stage.devices)
        report = note if have_all else stage.fail
        report(f"{stage.counts().acknowledged - earlier} of {stage.devices} clients have acknowledged it")


def query(stage: Stage, instance: Tidegate) -> None:
    with stage.step("commands and scrapes"):
        for line in (*COMMANDS, *["/metrics"] * SCRAPES):
            began = time.monotonic()
            try:
                output = instance.scrape() if line == "/metrics" else instance.command(line)
                note(f"{line}: {1000 * (time.monotonic() - began):.0f} ms, {len(output.splitlines())} lines")
            except BalancerError as error:
                stage.fail(str(error))


def upgrade(stage: Stage, instance: Tidegate) -> None:
    with stage.planned_close("upgrade", closes="tls"):
        old = instance.process
        began = time.monotonic()
        instance.start()
        if stage.plan.tls_clients < stage.devices:
            if not stage.until(lambda: old.poll() is not None or b"connections moved to the new process" in instance.news()):
                raise BalancerError("the connections have not moved to the new process")
            note(f"the plain connections have moved after {time.monotonic() - began:.1f} s")
        elif not stage.until(lambda: b" started instance" in instance.news()):
            raise BalancerError("the new process has not taken over")
        if stage.plan.tls_clients:
            stage.sleep(KEPT_S)
            if closed := stage.plan.tls_clients - stage.counts().to_be_closed:
                stage.fail(f"the old process has closed {closed} clients by itself")
            note("SIGTERM to the old process, which would otherwise keep the clients with TLS")
            note(_describe_stop(stage.plan))
            old.terminate()
        if not stage.until(lambda: old.poll() is not None, extra_s=stage.plan.stop_timeout_s or 0):
            raise BalancerError("the old process does not end")
        if old.returncode:
            stage.fail(f"the old process has ended with {old.returncode}")


def empty(stage: Stage, broker: int) -> None:
    with stage.planned_close("empty", closes=str(broker)):
        stage.first.empty(broker, stage.plan.closes_per_second)
        stage.settle()
        if left := stage.counts().sessions[broker]:
            stage.fail(f"the broker still has {left} clients")
        stage.first.undrain(broker)


def stop(stage: Stage) -> None:
    plan = stage.plan
    instance = stage.first
    with stage.planned_close("stop", closes="all"):
        if isinstance(instance, Tidegate):
            note(_describe_stop(plan))
        stage.announce(stage.instances[1])
        instance.stop()
        if not stage.until(lambda: instance.process.poll() is not None, extra_s=plan.stop_timeout_s or 0):
            raise BalancerError("the process does not end")
        if isinstance(instance, Tidegate) and instance.process.returncode:
            stage.fail(f"the process has ended with {instance.process.returncode}")


def _describe_stop(plan: Plan) -> str:
    if plan.stop_rate:
        return f"rate lowered: drain.rate = {plan.stop_rate} and drain.timeout = {plan.stop_timeout_s} s"
    return "the process stops with the default times"


def play(plan: Plan) -> Verdict:
    print(f"Linux {os.uname().release} with {plan.guest_mib} MiB and {'our' if plan.has_shipped_sysctls else 'its default'} sysctls")
    kernel.prepare(plan.has_shipped_sysctls)
    stage = Stage(plan)
    try:
        SCENARIOS[plan.scenario](stage)
    except BalancerError as error:
        stage.fail(str(error))
    for fault in stage.faults:
        print(f"fault in {fault}")
    return Verdict.FAILED if stage.faults else Verdict.PASSED


def main() -> None:
    try:
        result = play(Plan(**json.loads(Path(PLAN_FILE).read_text())))
    except Exception as error:  # noqa: BLE001 - whatever it is, the host waits for a verdict
        print(f"no result: {error if isinstance(error, SetupError) else traceback.format_exc()}")
        result = Verdict.NO_RESULT
    print(f"{VERDICT_MARK}{result.name}")
