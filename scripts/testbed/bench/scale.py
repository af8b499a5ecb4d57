"""Measures how the cost grows with connections, endpoints and members, varying one of them at a time.

"Control" is the thread outside the data path that runs gossip, probes and pools. The last point has the maximum of all three.
"""

import json
import pathlib
import shutil
import tempfile
import time

from ..loadgen import Load
from . import contenders

# Connections, endpoints, members.
BASE = (1000, 3, 3)
POINTS = (
    BASE, (5000, 3, 3), (9000, 3, 3),
    (1000, 30, 3), (1000, 300, 3),
    (1000, 3, 1), (1000, 3, 10),
    (9000, 300, 10),
)  # fmt: skip
QUICK = ((500, 3, 1), (500, 30, 3))
HEAD = (
    "connections", "endpoints", "members", "CPU per message, us", "CPU per connect, us", "of it control, us",
    "control at rest", "workers at rest", "RSS, MB", "kernel bytes per socket",
)  # fmt: skip


def run(args):
    print("| " + " | ".join(HEAD) + " |", "|---" * len(HEAD) + "|", sep="\n", flush=True)
    points = []
    for point in QUICK if args.quick else POINTS:
        figures = measure(*point, args)
        points.append(dict(zip(HEAD, figures)))
        print("| " + " | ".join(figures) + " |", flush=True)
    args.out.mkdir(parents=True, exist_ok=True)
    (args.out / "scale.json").write_text(json.dumps(points, indent=1) + "\n")
    print(f"written to {args.out}: scale.json")


def measure(connections, endpoints, members, args):
    folder = pathlib.Path(tempfile.mkdtemp(prefix="tidegate-bench-"))
    folder.chmod(0o755)
    contenders.make_secrets(folder)
    servers = contenders.endpoints(endpoints)
    load = Load(servers, contenders.LOAD_CORE)
    peers = contenders.start_peers(folder, servers, members - 1)
    contender = None
    try:
        contender = contenders.Tidegate(folder, servers, members=members)
        contender.wait()
        # Wait until the first probes and the cluster join have finished.
        time.sleep(3)
        params = {"target": f"{contender.address}:{contenders.PLAIN_PORT}", "pids": contender.process.pid}
        params |= {"tid": contender.control(), "seconds": args.seconds, "warmup": args.warmup}
        message = load.request("qos1", **params, connections=connections, payload=256)
        time.sleep(2)
        before = kernel_bytes()
        load.request("open", **params, connections=connections)
        time.sleep(2)
        # Four sockets per connection: one in the client, two in the contender, one in the broker.
        kernel = (kernel_bytes() - before) / (4 * connections)
        rest = load.request("rest", **params | {"seconds": 5})
        memory = contender.rss()
        connect = load.request("connects", **params, connections=32)
        load.request("close")
        control = connect["thread_cpu_share"] * connect["seconds"] * 1e6 / connect["units"]
        return [
            str(connections), str(endpoints), str(members),
            f"{message['cpu_us_per_unit']:.2f}", f"{connect['cpu_us_per_unit']:.1f}", f"{control:.1f}",
            f"{100 * rest['thread_cpu_share']:.2f} %", f"{100 * (rest['cpu_share'] - rest['thread_cpu_share']):.2f} %",
            f"{memory / 1e6:.1f}", f"{kernel:.0f}",
        ]  # fmt: skip
    finally:
        for process in [*peers, *([contender] if contender else [])]:
            process.process.kill()
        load.end()
        shutil.rmtree(folder)


def kernel_bytes():
    """Returns the kernel's slab memory: sockets, files, dentries and epoll items. Queued data is kept in pages and is not included."""
    lines = pathlib.Path("/proc/meminfo").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("Slab:"))
