"""The commands of docs/acme.md, on three hosts with systemd and the Debian package. The CA is Pebble, and the DNS provider is BIND.

The hosts are containers whose only link leads into the test's network namespace, so lego can reach no other CA.
Only `testbed.sh acme` runs this file, and passes the package in DEB.
"""

import base64
import contextlib
import json
import os
import re
import ssl
import subprocess

import pytest

from ..certificates import self_signed
from ..containers.cluster import docker
from ..process import SetupError, run
from ..stream import Target
from ..subscribers import Subscribers
from .bed import REPOSITORY, Bed, eventually, listens
from .manual import BALANCER, BROKERS, INSTANCES, Host, connect, example, init_tier, start_tier, until_served

PAGE = "acme.md"
NAME = "mqtt.example.com"
# The address of Pebble and BIND.
PROVIDER = BALANCER


class SystemdHost(Host):
    def open_namespace(self, bed: Bed) -> int:
        self.container = f"tidegate-test-acme-{os.getpid()}-{self.instance.name}"
        bed.cleanup.callback(docker, "rm", "--force", self.container)
        subprocess.run([REPOSITORY / "scripts/package/test-deb.sh", "--package", os.environ["DEB"], "--host", self.container], check=True)
        return int(docker("inspect", "--format", "{{.State.Pid}}", self.container))

    async def shell(self, commands: str) -> str:
        try:
            return await run("docker", "exec", self.container, "sh", "-ec", commands)
        except SetupError as error:
            raise SetupError(f"{error}\n{docker('exec', self.container, 'journalctl', '--lines=30', '--unit=tidegate*')}") from None

    async def start(self) -> None:
        docker("cp", str(self._folder), f"{self.container}:/tier")
        await self.shell(f"echo nameserver {PROVIDER} >/etc/resolv.conf; echo 127.0.0.1 $(hostname) >>/etc/hosts; cp tier/acme.env .")
        installation = example("guide/3-*", "systemctl enable").replace("lb-1", self.instance.name)
        if self.address == INSTANCES[0]:
            # The first host lacks the test certificate.
            with pytest.raises(SetupError, match=r"server\.crt"):
                await self.shell(installation.replace("tier/server.*", ""))
            installation = example(PAGE, "placeholder")
        await self.shell(installation)

    async def serial(self, tls: ssl.SSLContext) -> str:
        """Returns the serial number of the served certificate. Raises OSError unless that is valid for the name."""
        with contextlib.closing(await Target(self.address, 8883, tls, NAME).open()) as stream:
            return stream.info("peercert")["serialNumber"]

    async def gets_a_new_certificate(self, commands: str, tls: ssl.SSLContext, serials: list[str]) -> None:
        await self.shell(commands)
        serials.append(await eventually(lambda: self.serial(tls), lambda serial: serial not in serials))
        print(f"{self.instance.name} serves {serials[-1]}")


async def start_bind(bed: Bed, secret: str, is_delegated: bool) -> None:
    """BIND serves example.com, and is the resolver of the hosts and the CA. Its own root zone keeps it from asking the real one."""
    head = f"$TTL 60\n@ SOA ns.example.com. admin.example.com. 1 60 60 600 60\n@ NS ns.example.com.\nns.example.com. A {PROVIDER}\n"
    records = [
        f"lb-{number} A {address}\n" + (f"mqtt NS lb-{number}\n" if is_delegated else f"mqtt A {address}\n")
        for number, address in enumerate(INSTANCES, 1)
    ]
    bed.write("root.zone", head)
    bed.write("example.zone", head + "".join(records))
    # A cache would hide the dead name server from the renewals.
    config = f"""\
options {{
  directory "$folder"; pid-file none; session-keyfile none; listen-on {{ {PROVIDER}; }};
  dnssec-validation no; max-cache-ttl 1; max-ncache-ttl 1;
}};
controls {{ }};
key acme {{ algorithm hmac-sha256; secret "{secret}"; }};
zone "." {{ type primary; file "root.zone"; }};
zone "example.com" {{ type primary; file "example.zone"; update-policy {{ grant acme zonesub TXT; }}; }};
"""
    bed.start("named", "named", "-g", "-4", "-n", "1", "-c", str(bed.write("named.conf", config)))
    await eventually(lambda: listens(PROVIDER, 53))


async def start_pebble(bed: Bed) -> ssl.SSLContext:
    """Returns the TLS settings of a client that trusts only Pebble's root."""
    await self_signed(bed.folder, "pebble", f"subjectAltName=IP:{PROVIDER}")
    settings = {
        "listenAddress": f"{PROVIDER}:14000",
        "managementListenAddress": f"{PROVIDER}:15000",
        "certificate": "$folder/pebble.pem",
        "privateKey": "$folder/pebble.key",
        "certificateValidityPeriod": 90 * 24 * 3600,
    }
    config = bed.write("pebble.json", json.dumps({"pebble": settings}))
    # Each renewal has to pass a new challenge.
    environment = ("PEBBLE_AUTHZREUSE=0", "PEBBLE_VA_NOSLEEP=1", "PEBBLE_WFE_NONCEREJECT=0")
    bed.start("pebble", "env", *environment, "pebble", "-config", str(config), "-dnsserver", f"{PROVIDER}:53")
    await eventually(lambda: listens(PROVIDER, 15000))
    root = await run("curl", "-sS", "--noproxy", "*", "--cacert", str(bed.folder / "pebble.pem"), f"https://{PROVIDER}:15000/roots/0")
    return ssl.create_default_context(cadata=root)


@pytest.mark.parametrize("dns", ["round-robin", "built-in failover"])
async def test_each_host_gets_a_certificate_and_renews_it_while_another_is_down(bed: Bed, has_namespace: bool, dns: str) -> None:
    assert has_namespace
    is_delegated = dns != "round-robin"
    hosts = await init_tier(bed, "--name", NAME, host_type=SystemdHost)
    secret = base64.b64encode(os.urandom(32)).decode()
    await start_bind(bed, secret, is_delegated)
    tls = await start_pebble(bed)
    await bed.mosquitto(*BROKERS)
    settings = re.sub(r"https://\S+", f"https://{PROVIDER}:14000/dir", example(PAGE, "ACME_SERVER=")).replace("your-secret", secret)
    bed.write("acme.env", settings + "LEGO_CA_CERTIFICATES=/tier/pebble.pem\n")
    if is_delegated:
        for host in hosts:
            host.append(example("name.md", "[name_server]") + example(PAGE, "CNAME"))
    await start_tier(hosts)

    serials: list[str] = []
    for host in hosts:
        await host.gets_a_new_certificate(example(PAGE, "apt-get"), tls, serials)
    # Pebble does not look up CAA. After an empty answer, a real CA asks for the parent's records. After an error, it refuses.
    assert re.search(r"NOERROR.*\n.*ANSWER: 0", await run("dig", "caa", NAME, f"@{PROVIDER}"))

    dead, *others = hosts
    async with Subscribers("meter", [Target(host.address, 8883, tls, NAME) for host in others]).running() as devices:
        await connect(devices)
        connects = devices.connects
        docker("kill", dead.container)
        print(f"{dead.instance.name} is down")
        timer_fires = "systemctl start $(systemctl show --value --property Triggers tidegate-acme.timer)"
        for host in others:
            assert await host.shell("systemctl show --value --property NextElapseUSecRealtime tidegate-acme.timer")
            assert "no renewal" in await host.shell(f"{timer_fires}; journalctl --sync; journalctl --unit tidegate-acme")
            await host.gets_a_new_certificate(f"echo ACME_RENEW_DAYS=90 >>/etc/tidegate/acme.env; {timer_fires}", tls, serials)
        await others[0].gets_a_new_certificate(example(PAGE, "rm -r"), tls, serials)
        await until_served(devices)
        print(f"{connects} clients: {devices.connects - connects} reconnects, {devices.wills} wills")
        assert (devices.connects, devices.wills) == (connects, 0)
