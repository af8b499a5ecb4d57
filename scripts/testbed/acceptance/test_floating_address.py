"""A virtual IP by the steps of docs/name.md: the files of `init` and deploy/keepalived, under connected devices with wills."""

import asyncio
import os
import re
import shutil
import signal
import time
from pathlib import Path

import pytest

from ..process import call, run
from ..stream import TLS_CONTEXT, Target
from ..subscribers import Subscribers
from .bed import REPOSITORY, eventually, throughout
from .manual import BROKERS, INSTANCES, Host, connect, example, init_tier, ip, start_tier, until_served

pytestmark = [pytest.mark.full, pytest.mark.timed]

VIRTUAL_IP = "10.0.0.100"
DEVICES = 40
# Two failed checks, which take 2 s each in a hang, and three advertisements. The devices take up to a second more.
FAILOVER_S, HANG_S, RECONNECT_S = 3, 7, 1


class Site:
    def __init__(self, bed, hosts, broker, devices):
        self._bed, self.hosts, self.broker, self.devices = bed, hosts, broker, devices
        self._keepaliveds = []
        self.keepalived = ["keepalived"]
        self.recipe = (REPOSITORY / "deploy/keepalived/keepalived.conf").read_text()

    async def start(self):
        """Returns the host that has the virtual IP, once the devices are connected to it."""
        for host in self.hosts:
            await self._start_keepalived(host)
        holder = await self.holder()
        await connect(self.devices, DEVICES)
        return holder

    async def _start_keepalived(self, host):
        swapped = {INSTANCES[0]: host.address, host.address: INSTANCES[0]}
        # Programs that the machine lacks are among the unpacked ones.
        text = re.sub(r"/(?:usr/bin|sbin)/(\w+)", lambda found: shutil.which(found[0]) or shutil.which(found[1]), self.recipe)
        file = self._bed.write(f"{host.address}.conf", re.sub(r"10\.0\.0\.\d+", lambda found: swapped.get(found[0], found[0]), text))
        options = ["--dont-fork", "--log-console", "--vrrp", f"--use-file={file}", f"--pid={file}.pid", f"--vrrp_pid={file}.vrrp"]
        keepalived = self._bed.start(f"keepalived-{host.address}", *host.enter, *self.keepalived, *options)
        self._keepaliveds.append(keepalived)
        await eventually(keepalived.output, lambda log: "VRRP_Script(ready) succeeded" in log)
        await self.holder()

    async def holder(self, other_than=None):
        async def holders():
            return [host for host in self.hosts if f"{VIRTUAL_IP}/" in await run(*host.enter, "ip", "address", "show", "dev", "eth0")]

        return (await eventually(holders, lambda found: len(found) == 1 and found != [other_than]))[0]

    def moves(self):
        return sum(keepalived.output().count("Entering MASTER") for keepalived in self._keepaliveds) - 1

    async def until_reconnected(self, within_s):
        """Sends nothing meanwhile, because a message would show a device that its connection is gone."""
        began = time.monotonic()
        await eventually(lambda: self.devices.connects, lambda count: count == 2 * DEVICES, within_s)
        print(f"all devices are back after {time.monotonic() - began:.1f} s")
        await until_served(self.devices)


def keepalived_of_debian_13() -> list[str]:
    """Returns the command of the one that scripts/testbed.sh has unpacked. It only runs with its own loader and libraries."""
    root = Path(os.environ["TIDEGATE_TOOLS"], "debian-13")
    loader = next(root.glob("usr/lib/*-linux-gnu/ld-linux-*"), None)
    if loader is None:
        pytest.skip("mmdebstrap could not unpack keepalived of Debian 13")
    # It reads the options of its build from /etc/keepalived, which this machine may lack.
    with_its_files = ["unshare", "--mount", "sh", "-c", 'mount -t overlay -o "lowerdir=/etc:$0" unpacked /etc && exec "$@"']
    return [*with_its_files, str(root / "etc"), str(loader), "--library-path", str(loader.parent), str(root / "usr/sbin/keepalived")]


async def has_route(host: Host) -> bool:
    """Runs the check that the manual gives."""
    (check,) = re.findall(r"`(ip route show [^`]*)`", (REPOSITORY / "docs/name.md").read_text())
    return bool((await run(*host.enter, *check.split())).strip())


@pytest.fixture
def has_holds():
    return False


in_both_modes = pytest.mark.parametrize("has_holds", [False, True], ids=["by default", "with holds"])


@pytest.fixture
async def site(bed, has_namespace, has_holds):
    if not has_namespace or (await call("setpriv", "--reuid=nobody", "true")).returncode != 0:
        pytest.skip("no right to a network namespace, or to run the check as nobody")
    hosts = await init_tier(bed)
    broker = await bed.mosquitto(*BROKERS)
    for host in hosts:
        host.edit(rf"{host.address}:(1883|8883)", r"0.0.0.0:\1")
        host.append(example("name.md", "[drain]"))
        if has_holds:
            host.append('[goodbye]\nhold = "30s"\n')
    await start_tier(hosts)
    async with Subscribers("valve", [Target(VIRTUAL_IP), Target(VIRTUAL_IP, 8883, TLS_CONTEXT)]).running() as devices:
        yield Site(bed, hosts, broker, devices)


@in_both_modes
async def test_a_graceful_shutdown_moves_all_devices(site, has_holds):
    holder = await site.start()
    await asyncio.gather(holder.stop(), site.until_reconnected(FAILOVER_S + RECONNECT_S))
    # Both backups may have claimed the address at once, and one has yielded.
    before = site.moves()
    await holder.start()
    await throughout(FAILOVER_S, site.moves, lambda moves: moves == before)
    await until_served(site.devices)
    assert site.devices.connects == 2 * DEVICES
    # The sessions are clean, so a takeover would publish a will, too. Only a hold prevents it.
    assert site.devices.wills == (0 if has_holds else DEVICES)


@pytest.mark.parametrize("script_user", ["nobody", "root"])
@pytest.mark.parametrize("source", ["this machine", "Debian 13"])
async def test_each_keepalived_adds_the_route_and_runs_the_health_check(site: Site, source: str, script_user: str) -> None:
    if source == "Debian 13":
        site.keepalived = keepalived_of_debian_13()
    site.recipe = site.recipe.replace("script_user nobody", f"script_user {script_user}")
    holder = await site.start()
    assert [await has_route(host) for host in site.hosts] == [True] * len(site.hosts)
    holder.instance.kill()
    await site.until_reconnected(FAILOVER_S + RECONNECT_S)


async def test_the_manuals_check_notices_a_missing_route_also_on_the_holder(site: Site) -> None:
    site.recipe = re.sub(r"startup_script .*", "", site.recipe)
    await site.start()
    assert [await has_route(host) for host in site.hosts] == [False] * len(site.hosts)


@in_both_modes
async def test_closes_reach_the_devices_after_the_address_has_moved(site, has_holds):
    for host in site.hosts:
        host.edit(r"^\[pools\.brokers\].*\n", r"\g<0>admission.connects_per_second = 10\n")
    await site.hosts[0].command("reload", "--all")
    holder = await site.start()
    # The closes take 5 s or more, and a device's first ping comes after 54 s.
    await asyncio.gather(holder.stop(), site.until_reconnected(within_s=20))
    assert site.devices.wills == (0 if has_holds else DEVICES)


@pytest.mark.parametrize("has_default_admin", [False, True])
async def test_the_address_leaves_a_dead_instance(site, has_default_admin):
    if has_default_admin:
        for host in site.hosts:
            host.edit(r'^bind = ".*:9090".*\n', "")
            host.instance.process.send_signal(signal.SIGHUP)
    holder = await site.start()
    holder.instance.kill()
    await site.until_reconnected(FAILOVER_S + RECONNECT_S)
    assert site.devices.wills == DEVICES


async def test_the_address_leaves_a_hung_instance(site):
    holder = await site.start()
    holder.instance.process.send_signal(signal.SIGSTOP)
    began = time.monotonic()
    await site.holder(other_than=holder)
    print(f"the address has moved after {time.monotonic() - began:.1f} s")
    assert time.monotonic() - began < HANG_S
    # As systemd's watchdog does.
    holder.instance.kill()
    await site.until_reconnected(FAILOVER_S)


async def test_the_address_stays_through_a_stall_and_an_upgrade(site):
    holder = await site.start()
    holder.instance.process.send_signal(signal.SIGSTOP)
    await asyncio.sleep(3)
    holder.instance.process.send_signal(signal.SIGCONT)
    await holder.start()
    await throughout(HANG_S, site.moves, lambda moves: moves == 0)
    await until_served(site.devices)
    assert site.devices.wills == 0


async def test_only_the_holder_answers_arp(site):
    holder = await site.start()
    link = await run(*holder.enter, "ip", "link", "show", "eth0")
    for _ in range(10):
        await ip(f"neighbour flush to {VIRTUAL_IP}")
        await site.devices.join(1)
        assert re.search(r"lladdr (\S+)", await run("ip", "neighbour", "show", VIRTUAL_IP))[1] in link


async def test_the_devices_return_after_an_outage_of_all_brokers(site):
    await site.start()
    site.broker.kill()
    for host in site.hosts:
        await eventually(host.instance.is_ready, lambda is_ready: not is_ready)
    await asyncio.sleep(FAILOVER_S)
    await site.holder()
    await site.broker.start()
    await site.devices.attach_application(Target(BROKERS[0]))
    for host in site.hosts:
        await eventually(host.instance.is_ready)
    await until_served(site.devices)
    print(f"{site.moves()} moves, {site.devices.wills} wills")
