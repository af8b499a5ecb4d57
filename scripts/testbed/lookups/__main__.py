"""Looks up the brokers of generated set-ups with tidegate and with getent, and compares the addresses."""

import argparse
import asyncio
import contextlib
import copy
import ctypes
import re
import socket
import sys
from pathlib import Path

from ..instance import Instance
from ..process import SetupError, call, run, until
from ..runs import add_jobs_option, has_own_namespace, run_all, seed_range
from .differences import DIFFERENCES
from .setups import Setup, generate

CLONE_NEWNS, CLONE_NEWUTS = 0x20000, 0x4000000
GETENT_NOT_FOUND = 2
# If one server fails and another is silent, each name of the search list waits for all retries.
LOOKUP_TIMEOUT_S = 90
SYSTEM_FILES = {"resolv.conf": "", "hosts": "", "host.conf": "multi on\n"}


async def isolate(folder: Path) -> None:
    """Gives this process a host name of its own, and the folder's files in place of those in /etc."""
    if not has_own_namespace() or ctypes.CDLL(None).unshare(CLONE_NEWNS | CLONE_NEWUTS) != 0:
        raise SetupError("no right to namespaces")
    await run("mount", "--make-rprivate", "/")
    for name, text in SYSTEM_FILES.items():
        (folder / name).write_text(text)
        await run("mount", "--bind", str(folder / name), f"/etc/{name}")


async def by_getent(name: str) -> list[str]:
    # With --service, getent does not ask the host's nscd.
    result = await call("getent", "--service=hosts:files dns", "ahosts", name)
    if result.returncode not in (0, GETENT_NOT_FOUND):
        raise SetupError(f"getent: {result.stderr}")
    return sorted({line.split()[0] for line in result.stdout.splitlines()})


async def by_tidegate(name: str, folder: Path) -> list[str]:
    """Reads the log, which has both address families of the first look-up."""
    instance = Instance("tidegate", "127.0.0.1", folder)
    instance.write_config(f'[[listeners]]\nbind = "127.0.0.1:1884"\npool = "main"\n[pools.main]\ndiscover = "dns+a://{name}:1883"\n')
    process = instance.spawn()
    outcome = re.compile("(?:brokers changed|look-up failed).*\n")
    await until(lambda: process.exit_code is not None or bool(outcome.search(process.output())), LOOKUP_TIMEOUT_S)
    instance.kill()
    if not (line := outcome.search(process.output())):
        raise SetupError(f"tidegate has finished no look-up: {process.output()}")
    return sorted(re.findall(r"([0-9a-f.:]+)\]?:1883", line[0]))


async def disagreement(setup: Setup, folder: Path) -> str | None:
    socket.sethostname(setup.host_name)
    (folder / "resolv.conf").write_text("\n".join(setup.resolv_conf()) + "\n")
    (folder / "hosts").write_text("\n".join(setup.hosts) + "\n")
    async with contextlib.AsyncExitStack() as cleanup:
        for server in setup.servers:
            await cleanup.enter_async_context(server.serving())
        expected, found = await asyncio.gather(by_getent(setup.name), by_tidegate(setup.name, folder))
    return None if found == expected else f"getent {expected}, tidegate {found}"


async def compare(seed: int, folder: Path) -> bool:
    await isolate(folder)
    setup = generate(seed)
    if not (results := await disagreement(setup, folder)):
        return True
    for difference in DIFFERENCES:
        before = copy.deepcopy(setup)
        difference.repair(setup)
        if setup != before and not (results := await disagreement(setup, folder)):
            print(f"{seed}: differs as in the manual: {difference.phrase}")
            return True
    print(f"{seed}: FAILED: {results}\n{setup}")
    return False


def main() -> int:
    parser = argparse.ArgumentParser(prog="testbed.sh lookups", description=__doc__)
    parser.add_argument("seeds", nargs="*", type=seed_range, default=[range(1, 201)], metavar="SEED | FIRST-LAST")
    add_jobs_option(parser, per_core=3)
    arguments = parser.parse_args()
    if missing := [difference.phrase for difference in DIFFERENCES if not difference.is_in_manual()]:
        print(f"not in the manual: {missing}")
        return 1
    return run_all(
        compare, [seed for seeds in arguments.seeds for seed in seeds], arguments.jobs, timeout_s=300, replay="lookups {}".format
    )


if __name__ == "__main__":
    sys.exit(main())
