"""Measures CPU, bytes and staleness per instance for several cluster sizes, at rest and under churn.

CPU is the time that the scheduler accounts to the control thread, which runs the gossip. The same churn is also measured on standalone
instances; the difference is the cost of clustering. A change is an opened or closed connection. Above 1 / gap changes per second, every
push has a change to send, so a higher rate causes no more gossip. A machine that cannot run 500 changes per second through each of 30
instances therefore measures the same gossip at a lower rate.
"""

import argparse
import asyncio
import pathlib
import re
import time

from .load_site import LoadSite, Setup, running

CLIENTS_PER_INSTANCE = 100


def control_seconds(process):
    """Returns the CPU seconds of the control thread, and of all threads together."""
    control = whole = 0
    for task in pathlib.Path(f"/proc/{process.pid}/task").iterdir():
        spent = int((task / "schedstat").read_text().split()[0]) / 1e9
        whole += spent
        if (task / "comm").read_text().startswith("tidegate-contro"):
            control += spent
    return control, whole


async def measure(kind: str, count: int, changes: float, endpoints: int, seconds: int) -> tuple[list[float], list[float], float]:
    """Returns the CPU shares (control thread, all threads), bytes and datagrams sent per second and instance; the record ages in ms; and
    the achieved changes per second and instance."""
    async with running(Setup(kind, count, endpoints, CLIENTS_PER_INSTANCE * count, "join_rate = 0", health_ms=10_000)) as site:
        opened = site.clients.open(CLIENTS_PER_INSTANCE * count, 1000)
        # Exclude the first probes of all endpoints and the cluster join from the measurement.
        await asyncio.sleep(2)
        if changes:
            site.clients.start_churn(count * changes / 2, seconds + 2)
        await asyncio.sleep(1)
        before, begun = await totals(site), time.monotonic()
        ages, scrapes = [], 0
        while time.monotonic() - begun < seconds:
            # Scrape standalone instances too, so that both kinds have the same overhead.
            _, page = await site.instances[scrapes % count].request("/metrics")
            scrapes += 1
            found = re.findall(rb"^tidegate_cluster_record_age_seconds\{.*\} (\S+)", page, re.MULTILINE)
            ages += [float(age) * 1000 for age in found]
            await asyncio.sleep(0.05)
        took = time.monotonic() - begun
        after = await totals(site)
        result = site.clients.result() if changes else {"ok": 0, "failed": 0, "ms": 1000}
        per = [(b - a) / took / count for a, b in zip(before, after)]
        reached = 2 * result["ok"] / (result["ms"] / 1000) / count
        if opened["failed"] or result["failed"]:
            print(f"note: {opened['failed'] + result['failed']} connects failed")
        return per, sorted(ages), reached


async def totals(site: LoadSite) -> list[float]:
    spent = [control_seconds(instance.process) for instance in site.instances]
    sums = [sum(one[0] for one in spent), sum(one[1] for one in spent)]
    for name in ("cluster_bytes_total", "cluster_datagrams_total"):
        counts = [await instance.metric(name, direction="out") for instance in site.instances if site.tier.setup.kind == "tidegate"]
        sums.append(sum(counts))
    return sums


async def main():
    parser = argparse.ArgumentParser(prog="scripts/testbed.sh cluster-cost", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="3 members, 10 endpoints, 3 s")
    parser.add_argument("--members", type=int, action="append")
    parser.add_argument("--changes", type=float, action="append", help="per second and instance; default 0 (at rest) and 500")
    parser.add_argument("--endpoints", type=int, default=100)
    parser.add_argument("--changes-total", type=float, default=3000, help="what the machine carries, all instances together")
    args = parser.parse_args()
    endpoints, seconds = (10, 3) if args.quick else (args.endpoints, 15)
    print(
        "| members | changes/s per instance | control CPU | without a tier | all CPU | without | KB/s out | datagrams/s out | age p50 / p99 |"
    )
    print("|---|---|---|---|---|---|---|---|---|")
    for count in args.members or ([3] if args.quick else [3, 10, 30]):
        for changes in args.changes or ([500] if args.quick else [0, 500]):
            await row(count, min(changes, args.changes_total / count), endpoints, seconds)


async def row(count, changes, endpoints, seconds):
    alone, _, _ = await measure("local", count, changes, endpoints, seconds)
    tier, ages, reached = await measure("tidegate", count, changes, endpoints, seconds)
    p50, p99 = (ages[int(len(ages) * share)] for share in (0.5, 0.99))
    print(
        f"| {count} | {reached:.0f} | {100 * tier[0]:.2f} % | {100 * alone[0]:.2f} % | {100 * tier[1]:.2f} % | {100 * alone[1]:.2f} %"
        f" | {tier[2] / 1000:.1f} | {tier[3]:.0f} | {p50:.0f} / {p99:.0f} ms |",
        flush=True,
    )


if __name__ == "__main__":
    asyncio.run(main())
