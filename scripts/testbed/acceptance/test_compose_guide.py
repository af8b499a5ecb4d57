"""The script on which `docker compose up` waits, beside a real tier and without Docker."""

import subprocess

import pytest

from ..instance import Instance, binary
from ..process import call, run
from .bed import CLUSTER, REPOSITORY, TIER, A, B, Bed, C, configure, eventually, start, until_endpoint, until_up

CONFIG = f"""
[[listeners]]
bind = "$host:1883"
[pools.brokers]
endpoints = ["{A}:1883", "{B}:1883", "{C}:1883"]
"""
SECRET = "content-of-a-token-file"
# Each adds to those before it, until all brokers are drained.
OVERRIDES = (f"weight {B}:1883 5", f"max {C}:1883 1", f"empty {A}", f"drain {B} --force", f"drain {C} --force")


@pytest.fixture
async def tier(bed: Bed, has_namespace: bool) -> list[Instance]:
    if not has_namespace:
        pytest.skip("the script's port needs a network namespace")
    bed.admin_port = 9090
    await bed.mosquitto(A, B)
    await run(binary(), "keygen", str(bed.folder / "gossip.keys"))
    tier = [bed.instance(f"lb-{number}", host) for number, host in enumerate(TIER, 1)]
    for instance in tier:
        configure(instance, CLUSTER + CONFIG)
        await start(instance)
    await eventually(lambda: tier[0].get("status"), lambda status: status["members"] == len(tier))
    return tier


async def guide(bed: Bed, tier: list[Instance], patience_s: int = 30) -> subprocess.CompletedProcess[str]:
    """Runs the script with the test's folder for its volumes, and with a hosts file for the engine's DNS."""
    bed.write("addresses.sh", "addresses() { :; }\n")
    for token in ("admin.token", "read.token"):
        bed.write(token, f"{SECRET}\n")
    hosts = bed.write("hosts", "".join(f"{instance.host} {instance.name}\n" for instance in tier))
    script = (REPOSITORY / "deploy/test-cluster/guide.sh").read_text()
    for old, new in (("/config/", "./"), ("/run/secrets/", "./"), ("+ 180", f"+ {patience_s}")):
        assert old in script
        script = script.replace(old, new)
    with_names = ("unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(hosts))
    return await call(*with_names, "env", f"--chdir={bed.folder}", "sh", str(bed.write("guide.sh", script)))


async def test_overrides_do_not_block_the_start_and_are_named(bed: Bed, tier: list[Instance]) -> None:
    async def notes() -> list[str]:
        result = await guide(bed, tier)
        assert result.returncode == 0, result.stderr
        assert SECRET not in result.stdout + result.stderr
        return [line.split()[-1] for line in result.stdout.splitlines() if "overrides still apply" in line]

    await bed.mosquitto(C)
    for instance in tier:
        await until_up(instance, 3)
    assert await notes() == []
    for override in OVERRIDES:
        await tier[1].command(*override.split())
        assert await notes() == ["drains"], override
    await tier[1].command("ban", "203.0.113.7")
    assert await notes() == ["drains", "bans"]


async def test_a_broker_that_is_down_fails_the_start_even_if_it_is_drained(bed: Bed, tier: list[Instance]) -> None:
    await until_endpoint(tier[0], C, lambda view: view["state"] == "down")
    await tier[0].command("drain", C)

    result = await guide(bed, tier, patience_s=3)

    assert result.returncode == 1
    assert "fewer than three brokers" in result.stderr
