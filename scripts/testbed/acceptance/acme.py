"""docs/acme.md on three hosts with systemd and the Debian package: the tier's own certificate, and the recipe for lego.

The CA is Pebble, and the DNS provider is BIND.
The hosts are containers whose only link leads into the test's network namespace, so they can reach no other CA.
Only `testbed.sh acme` runs this file, and passes the package in DEB.
The hosts have Debian's lego 4. To test lego 5, which Debian lacks, set LEGO to the path of its binary.
"""

import base64
import contextlib
import os
import re
import ssl
import subprocess

import pytest

from ..containers.cluster import docker
from ..process import Process, SetupError, call, run
from ..stream import Target
from ..subscribers import Subscribers
from .bed import REPOSITORY, Bed, eventually, listens
from .manual import BALANCER, BROKERS, INSTANCES, Host, connect, example, init_tier, start_tier, until_served
from .pebble import Pebble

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

    async def copy_files(self) -> str:
        """Returns the guide's commands that install them and start the service."""
        docker("cp", str(self._folder), f"{self.container}:/tier")
        await self.shell(f"echo nameserver {PROVIDER} >/etc/resolv.conf; echo 127.0.0.1 $(hostname) >>/etc/hosts")
        return example("guide/3-*", "systemctl enable").replace("lb-1", self.instance.name)

    async def serial(self, tls: ssl.SSLContext) -> str:
        """Returns the serial number of the served certificate. Raises OSError unless that is valid for the name."""
        with contextlib.closing(await Target(self.address, 8883, tls, NAME).open()) as stream:
            return stream.info("peercert")["serialNumber"]


class AutomaticHost(SystemdHost):
    async def start(self) -> None:
        installation = await self.copy_files()
        await self.shell("install -m 0644 tier/pebble-api.pem /etc/tidegate/\n" + installation.replace("tier/server.*", ""))

    async def upgrade(self) -> None:
        main_pid = "systemctl show --value --property MainPID tidegate"
        old = await self.shell(main_pid)
        await self.shell("dpkg --install /tidegate.deb")
        await eventually(lambda: self.shell(main_pid), lambda pid: pid not in (old, "0"))
        await eventually(self.instance.is_ready)

    def mosquitto_sub(self, bed: Bed, *options: str) -> list[str]:
        """Returns the command of a client for which the tier's name leads to this host."""
        names = bed.write(f"{self.instance.name}.hosts", f"{self.address} {NAME}\n")
        with_names = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(names)]
        return [*with_names, "stdbuf", "-oL", "mosquitto_sub", "-d", "-h", NAME, "-p", "8883", "-t", "news", *options]


class LegoHost(SystemdHost):
    async def start(self) -> None:
        installation = await self.copy_files()
        if lego := os.environ.get("LEGO"):
            docker("cp", "--follow-link", lego, f"{self.container}:/usr/local/bin/lego")
        await self.shell("cp tier/acme.env .")
        if self.address == INSTANCES[0]:
            # The first host lacks the test certificate.
            with pytest.raises(SetupError, match=r"server\.crt"):
                await self.shell(installation.replace("tier/server.*", ""))
            installation = example(PAGE, "CN=placeholder")
        await self.shell(installation)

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


async def test_the_files_of_init_get_a_certificate_and_a_client_stays_through_two_renewals_and_an_upgrade(
    bed: Bed, has_namespace: bool
) -> None:
    assert has_namespace
    hosts = await init_tier(bed, "--acme", NAME, "--accept-terms", host_type=AutomaticHost)
    await start_bind(bed, base64.b64encode(os.urandom(32)).decode(), is_delegated=False)
    # The tier renews by itself after half of it.
    lifetime_s = 80
    pebble = await Pebble(bed, PROVIDER).start(f"{PROVIDER}:53", lifetime_s)
    await bed.mosquitto(*BROKERS)
    for host in hosts:
        host.edit(r"^\[acme\].*", f'\\g<0>\ndirectory = "{pebble.directory}"\nca_file = "{pebble.ca_file.name}"')
    await start_tier(hosts)
    serials: list[str] = []

    async def all_get_a_new_certificate() -> None:
        async def served() -> set[str]:
            return {await host.serial(pebble.client) for host in hosts}

        serials.extend(await eventually(served, lambda found: len(found) == 1 and found.isdisjoint(serials), lifetime_s))
        print(f"all serve {serials[-1]}")

    async def all_receive(clients: list[Process], message: str) -> None:
        await run("mosquitto_pub", "-h", BROKERS[0], "-t", "news", "-q", "1", "-m", message)
        for client in clients:
            await eventually(client.output, lambda output: message in output)

    await all_get_a_new_certificate()
    distrustful = await call(*hosts[0].mosquitto_sub(bed, "--cafile", str(pebble.ca_file), "-E"))
    assert distrustful.returncode != 0 and "TLS error" in distrustful.stderr, distrustful
    clients = [bed.start(f"client-{host.instance.name}", *host.mosquitto_sub(bed, "--cafile", str(pebble.root))) for host in hosts]
    for client in clients:
        await eventually(client.output, lambda output: "received SUBACK" in output)

    await all_get_a_new_certificate()
    await all_receive(clients, "after the first renewal")
    for host in hosts:
        await host.upgrade()
        print(f"{host.instance.name} is upgraded")
    await all_receive(clients, "after the upgrade")
    # On a busy machine, a renewal may have come during the upgrade. The next one is by a new process.
    serials.append(await hosts[0].serial(pebble.client))
    await all_get_a_new_certificate()
    await all_receive(clients, "after the second renewal")

    connects = [client.output().count("sending CONNECT") for client in clients]
    print(f"connects of each client: {connects}; {pebble.issued()} certificates, {pebble.failed_validations()} failed validations")
    assert (connects, pebble.issued(), pebble.failed_validations()) == ([1, 1, 1], len(set(serials)), 0)


@pytest.mark.parametrize("dns", ["round-robin", "built-in failover"])
async def test_each_host_gets_a_certificate_and_renews_it_while_another_is_down(bed: Bed, has_namespace: bool, dns: str) -> None:
    assert has_namespace
    is_delegated = dns != "round-robin"
    hosts = await init_tier(bed, "--name", NAME, host_type=LegoHost)
    secret = base64.b64encode(os.urandom(32)).decode()
    await start_bind(bed, secret, is_delegated)
    pebble = await Pebble(bed, PROVIDER).start(f"{PROVIDER}:53")
    tls = pebble.client
    await bed.mosquitto(*BROKERS)
    settings = re.sub(r"https://\S+", pebble.directory, example(PAGE, "ACME_SERVER=")).replace("your-secret", secret)
    bed.write("acme.env", settings + f"LEGO_CA_CERTIFICATES=/tier/{pebble.ca_file.name}\n")
    if is_delegated:
        for host in hosts:
            host.append(example("name.md", "[name_server]") + example(PAGE, "_acme-challenge CNAME"))
    await start_tier(hosts)

    serials: list[str] = []
    for host in hosts:
        await host.gets_a_new_certificate(example(PAGE, "tidegate-acme.timer"), tls, serials)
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
            log = await host.shell(f"{timer_fires}; journalctl --sync; journalctl --unit tidegate-acme")
            # The words of lego 4 and of lego 5.
            assert "no renewal" in log or "Skip renewal" in log
            await host.gets_a_new_certificate(f"echo ACME_RENEW_DAYS=90 >>/etc/tidegate/acme.env; {timer_fires}", tls, serials)
        await others[0].gets_a_new_certificate(example(PAGE, "tidegate-acme/certificates"), tls, serials)
        await until_served(devices)
        print(f"{connects} clients: {devices.connects - connects} reconnects, {devices.wills} wills")
        assert (devices.connects, devices.wills) == (connects, 0)
