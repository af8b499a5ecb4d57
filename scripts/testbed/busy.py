"""The control of checks in real time: whether a process on each core gets that core, and wakes up on time.

It runs when no test does, so what it finds is the load of others. Exits with 2 if the machine is too busy.
"""

import os
import sys
import time
from concurrent.futures import ProcessPoolExecutor

SECONDS = 1.0
# A quiet machine gives a process more than nine tenths of its core.
SHARE_MIN = 0.75
# Clients wait 19 ms for the answer to a claim, and the checks of balance need those answers.
LATE_S_MAX = 0.019
SLEEP_S = 0.002


def share_of(core: int) -> float:
    os.sched_setaffinity(0, {core})
    begin, cpu_s = time.monotonic(), time.process_time()
    while time.monotonic() < begin + SECONDS:
        pass
    return (time.process_time() - cpu_s) / (time.monotonic() - begin)


def latest_wake_s() -> float:
    latest_s, end = 0.0, time.monotonic() + SECONDS
    while (begin := time.monotonic()) < end:
        time.sleep(SLEEP_S)
        latest_s = max(latest_s, time.monotonic() - begin - SLEEP_S)
    return latest_s


def main() -> None:
    cores = os.sched_getaffinity(0)
    late_s = latest_wake_s()
    with ProcessPoolExecutor(len(cores)) as pool:
        share = sum(pool.map(share_of, cores)) / len(cores)
    is_busy = share < SHARE_MIN or late_s > LATE_S_MAX
    verdict = "too busy" if is_busy else "quiet"
    print(f"control: a process gets {share:.0%} of a core, and wakes up to {1000 * late_s:.0f} ms late: the machine is {verdict}")
    sys.exit(2 if is_busy else 0)


if __name__ == "__main__":
    main()
