"""Measures the resources of an instance, and checks them at the end of a run."""

import dataclasses
import pathlib
import re
import time

from crowd import BANNED_PREFIX

# How much more memory a process may use at the end than at the start: for the history of past clients, and for free memory that the
# allocator keeps.
RSS_MORE_KIB = 8 * 1024
# Threads that read files. tokio starts and ends them as needed, so their number varies.
POOL, POOL_MAX = "tokio-rt-worker", 4
# A connection may end this many seconds after the fault, because packets get lost, plus this many delays of the clients' event loop.
CUT_AFTER, TURNS = 5, 4


@dataclasses.dataclass
class Reading:
    """Resources and counts of one instance. Counts are None if its API did not answer."""

    pid: int
    rss_kib: int
    descriptors: int
    threads: int
    pool_threads: int
    connections: int | None = None
    joined: int | None = None
    members: int | None = None
    own: int | None = None
    tier: int | None = None


FIELDS = [field.name for field in dataclasses.fields(Reading)]


def read(instance, asks=True):
    """Returns None if the process does not run."""
    if instance.process is None:
        return None
    folder = pathlib.Path(f"/proc/{instance.process.pid}")
    try:
        rss_kib = int(re.search(r"VmRSS:\s+(\d+)", (folder / "status").read_text())[1])
        descriptors = len(list((folder / "fd").iterdir()))
        threads = [thread_name(task) for task in (folder / "task").iterdir()]
        pool = threads.count(POOL)
        reading = Reading(instance.process.pid, rss_kib, descriptors, len(threads) - pool, pool)
    except (OSError, TypeError):
        # The process has ended by itself, which run.py reports.
        return None
    if asks and not instance.hangs:
        try:
            answer, endpoints = instance.api("status", timeout=2), instance.endpoints()
        except OSError:
            return reading
        reading.connections, reading.joined, reading.members = answer["connections"], answer["joined"], answer["members"]
        reading.own = sum(endpoint["own_connections"] for endpoint in endpoints)
        reading.tier = sum(endpoint["cluster_connections"] for endpoint in endpoints)
    return reading


def thread_name(task):
    """Returns the name of a thread. Only threads of the pool end by themselves, so one that has ended was one of them."""
    try:
        return (task / "comm").read_text().strip()
    except OSError:
        return POOL


def read_at_rest(instance):
    """Returns the lowest values of several readings, because probes and API requests use descriptors for a moment."""
    samples = [read(instance)]
    for _ in range(20):
        time.sleep(0.1)
        samples.append(read(instance, asks=False))
    if None in samples:
        return None
    fewest = {name: min(getattr(sample, name) for sample in samples) for name in ("rss_kib", "descriptors", "threads")}
    return dataclasses.replace(samples[0], **fewest)


def is_empty(instance):
    reading = read(instance)
    return reading is not None and reading.connections == reading.own == reading.tier == 0


def against(instance, first, last):
    """Compares the last reading with the first one, and returns the problems."""
    if last is None or last.connections is None:
        return [f"{instance.name} does not answer"]
    found = []
    if last.rss_kib > first.rss_kib + RSS_MORE_KIB:
        found.append(f"{instance.name} holds {last.rss_kib} KiB, {first.rss_kib} at the beginning; {RSS_MORE_KIB} more would do")
    for name in ("descriptors", "threads", "members"):
        if getattr(first, name) != getattr(last, name):
            found.append(f"{instance.name} has {getattr(last, name)} {name}, {getattr(first, name)} at the beginning")
    if last.pool_threads > POOL_MAX:
        found.append(f"{instance.name} has {last.pool_threads} threads that read files")
    for name in ("connections", "joined", "own", "tier"):
        if getattr(last, name):
            found.append(f"{instance.name} counts {getattr(last, name)} ({name}), but no client is connected")
    if found and last.connections:
        clients = instance.api("clients?limit=3")["clients"]
        found += [f"  {client['client_id']!r} {client['address']} {client['listener']}, for {client['age_s']} s" for client in clients]
    return found


def in_log(instance):
    """Returns log lines with errors. No fault of these runs may cause one."""
    bad = re.compile(r" ERROR |panicked|reason=\"?internal")
    with open(instance.log, encoding="utf-8", errors="replace") as log:
        lines = [line.strip() for line in log if bad.search(line)]
    more = [f"{instance.name}: {len(lines) - 5} more such lines"] if len(lines) > 5 else []
    return [f"{instance.name}: {line}" for line in lines[:5]] + more


def unexplained(cuts, faults, lag):
    """Returns the connections that ended without a fault as the cause.

    `faults` have the times at which they really happened. `lag` is the longest delay of the clients' event loop, in seconds.
    """

    def explains(fault, cut):
        by_kill = fault.what == "killed" and (fault.victim == cut["instance"] or fault.victim.startswith("broker"))
        by_ban = fault.what == "banned" and cut["client"].startswith(BANNED_PREFIX)
        return (by_kill or by_ban) and fault.at <= cut["at"] <= fault.until + CUT_AFTER + TURNS * lag

    return [cut for cut in cuts if not any(explains(fault, cut) for fault in faults)]
