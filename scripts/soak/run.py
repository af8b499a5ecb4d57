"""Compares the resources of the instances before and after a run with clients and faults; see scripts/soak.sh."""

import argparse
import csv
import dataclasses
import json
import os
import pathlib
import random
import shutil
import signal
import subprocess
import sys
import time

sys.path.insert(0, str(pathlib.Path(__file__).parent.parent))
import readings
from crowd import CLIENT_TIMEOUT
from experiment.tier import wait_for
from faults import FaultInjector, plan
from parts import Tier

HERE = pathlib.Path(__file__).parent
# Maximum time until all connections are closed, seconds: the sum of the timeouts for unfinished, dead and half-closed ones.
EMPTY_WITHIN = 40


def main():
    # After SIGTERM, for example by `timeout`, the processes are stopped as well.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    args = arguments()
    print(f"seed {args.seed}, {args.seconds} s, {args.clients} clients", flush=True)
    os.umask(0o077)
    # Delete the logs of the previous run. Those of this run are kept.
    folder = args.out.resolve() / "logs"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    tier = Tier(folder)
    try:
        found = soak(tier, args)
    except (RuntimeError, TimeoutError) as error:
        found = [str(error)]
    finally:
        tier.end()
    if found:
        print("\n".join(["", "wrong:", *found, f"logs are in {folder}"]))
        sys.exit(1)
    print("\nno leak found")


def arguments():
    parser = argparse.ArgumentParser(prog="scripts/soak.sh", description="tests for leaks under load and random faults")
    parser.add_argument("seconds", type=int, nargs="?", default=3600)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1_000_000))
    parser.add_argument("--clients", type=int, default=200, help="at once")
    parser.add_argument("--every", type=float, default=5, help="seconds between two rows of the table")
    parser.add_argument("--out", type=pathlib.Path, default=pathlib.Path("target/soak"))
    return parser.parse_args()


def soak(tier, args):
    """Runs the test and returns the problems."""
    for instance in tier.instances:
        wait_for(f"{instance.name} is ready", instance.is_ready, 30)
    # The first clients cause allocations that stay, so they connect before the first reading.
    warm_up = ClientGroup(tier, args.clients, args.seed)
    time.sleep(min(60, max(8, args.seconds / 20)))
    warm_up.end()
    quiet = min(60, max(10, args.seconds / 20))
    found, before = rest(tier, quiet)
    if found:
        return ["before any fault:", *found]
    injector = FaultInjector(tier)
    group = ClientGroup(tier, args.clients, args.seed + 1)
    with open(args.out / "table.csv", "w", encoding="utf-8", newline="") as file:
        faults = churn(tier, injector, args, csv.writer(file))
    for instance in tier.instances:
        wait_for(f"{instance.name} answers", lambda: instance.api("status"), 30)
    injector.do(lambda: injector.change_settings(to=0))
    clients = group.end()
    found, after = rest(tier, quiet)
    summary(tier, before, after, faults, clients)
    for instance, first, last in zip(tier.instances, before, after):
        found += readings.against(instance, first, last) + readings.in_log(instance)
    found += injector.refused
    found += [f"messages did not arrive, although the connection stayed open: {missing}" for missing in clients["missing"][:5]]
    found += [f"not closed within {CLIENT_TIMEOUT} s: {kept}" for kept in clients["kept"][:5]]
    by_address = [dataclasses.replace(fault, victim=address(tier, fault.victim)) for fault in faults]
    cuts = readings.unexplained(clients["cuts"], by_address, clients["lag"])
    if cuts:
        found.append(f"{len(cuts)} connections ended without a fault as the cause, such as")
        found += [f"  {cut}" for cut in cuts[:5]]
    return found


def address(tier, victim):
    """Returns the address of an instance, as in the clients' results. Brokers keep their names."""
    return next((instance.address for instance in tier.instances if instance.name == victim), victim)


class ClientGroup:
    def __init__(self, tier, clients, seed):
        targets = [word for instance in tier.instances for word in ("--door", instance.address)]
        words = ["--ca", tier.folder / "ca.crt", "--clients", str(clients), "--seed", str(seed)]
        with open(tier.folder / "crowd.log", "a", encoding="utf-8") as log:
            command = [sys.executable, HERE / "crowd.py", *targets, *words]
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log, text=True)
        tier.client_processes.append(self.process)

    def end(self):
        self.process.terminate()
        answer, _ = self.process.communicate(timeout=90)
        if self.process.returncode != 0:
            raise RuntimeError("the clients failed: see crowd.log")
        return json.loads(answer)


def rest(tier, quiet):
    """Waits until no client is connected, then for `quiet` seconds, and reads the resources. Returns the problems and the readings."""
    found = []
    for instance in tier.instances:
        try:
            wait_for(f"{instance.name} is empty, and ready", lambda: readings.is_empty(instance) and instance.is_ready(), EMPTY_WITHIN, 0.5)
        except TimeoutError as error:
            found.append(str(error))
    time.sleep(quiet)
    return found, [readings.read_at_rest(instance) for instance in tier.instances]


def churn(tier, injector, args, table):
    """Causes the planned faults. Returns them with the times at which they really happened."""
    faults = plan(random.Random(args.seed), args.seconds, [one.name for one in tier.instances], [one.name for one in tier.brokers])
    steps = [(fault.at, "begin", fault) for fault in faults] + [(fault.until, "end", fault) for fault in faults]
    steps += [(args.every * number, "look", None) for number in range(int(args.seconds / args.every) + 1)]
    table.writerow(["seconds", "instance", *readings.FIELDS, "faults"])
    start, under_way, done = time.monotonic(), {}, []
    for at, step, fault in sorted(steps, key=lambda step: step[:2]):
        time.sleep(max(0, start + at - time.monotonic()))
        now = time.monotonic()
        if step == "begin":
            under_way[fault] = now
            injector.begin(fault)
        elif step == "end":
            injector.end(fault)
            done.append(dataclasses.replace(fault, at=under_way.pop(fault), until=time.monotonic()))
        else:
            words = ", ".join(map(str, under_way))
            for instance in tier.instances:
                reading = readings.read(instance)
                values = dataclasses.astuple(reading) if reading else [None] * len(readings.FIELDS)
                table.writerow([round(now - start), instance.name, *values, words])
        for part in tier.parts():
            if part.has_ended():
                injector.refused.append(f"{part.name} ended by itself, with {part.process.returncode}")
                part.start()
    return done


def summary(tier, before, after, faults, clients):
    kinds = ", ".join(f"{name} {count}" for name, count in clients["kinds"].items())
    failed = ", ".join(f"{name} {count}" for name, count in clients["failed"].items()) or "none"
    print(
        f"clients: {kinds}\nof those failed: {failed}\n{clients['sent']} messages, {len(clients['cuts'])} connections cut; up to {clients['lag']:.1f} s late"
    )
    print(f"{len(faults)} faults\n\n| | RSS, KiB | descriptors | threads |\n|---|---|---|---|")
    for instance, *pair in zip(tier.instances, before, after):
        cells = [" -> ".join(str(getattr(one, name, "-")) for one in pair) for name in ("rss_kib", "descriptors", "threads")]
        print(f"| {instance.name} | {' | '.join(cells)} |", flush=True)


if __name__ == "__main__":
    main()
