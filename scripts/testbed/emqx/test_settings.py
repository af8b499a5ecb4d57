"""Settings that the manual advises, applied to a running tier under devices."""

import re
import time

from ..acceptance.bed import eventually, throughout
from ..certificates import Authority
from ..emqx_answers import EVACUATES_SINCE
from ..guide.pages import sections
from ..guide.recipe import DOCS, Recipe, with_settings
from ..stream import Target, Transport
from .balancers import GUIDE, PLAIN_PORT, TLS_PORT, InitTier
from .devices import Habits
from .nodes import CERTIFICATE_PORT
from .sides import assert_truly_reported, assert_unharmed

DEVICES = 30
# More than `admission` lets in at once.
STORM = 200
# A node in a container can only have it from a PROXY header.
DEVICE_ADDRESS = "127.0.0.1"
# Two rounds of the routing probe.
QUIET_S = 10


class Reader:
    """Follows one section of the guide in each method."""

    def __init__(self, cluster, tier, fleet):
        self.cluster, self.tier, self.fleet = cluster, tier, fleet

    async def probe_routing(self, heading):
        await self.tier.turn_on_routing_probe(self.cluster)
        if len(self.cluster.nodes) > 1:
            probes = len(self.tier.instances) * len(self.cluster.nodes)
            await eventually(lambda: self.cluster.clients("tidegate-probe-"), lambda clients: len(clients) == probes)

    async def limit_logins(self, heading):
        await self.tier.follow_guide(heading)
        per_s = int(Recipe.read(GUIDE, heading).blocks("toml")[0].split()[-1])
        began = time.monotonic()
        storm = await self.fleet.join(STORM)
        # A second's worth may come at once.
        assert max(device.accepted_at for device in storm) - began >= (STORM - per_s) / per_s

    async def watch_evacuations(self, heading):
        key = await self.cluster.create_api_key("tidegate", "viewer", ["monitoring", "cluster_operations"])
        (self.tier.folder / "emqx.token").write_text(key + "\n")
        await self.tier.follow_guide(heading)

    async def announce_addresses(self, heading):
        section = Recipe.read(GUIDE, heading)
        ((name, bind),) = re.findall(r'listeners\.tcp\.(\w+) \{\s*bind = "(.*)"', section.blocks("text")[0])
        listener = {"type": "tcp", "id": f"tcp:{name}", "bind": bind, "proxy_protocol": True}
        await self.cluster.api(f"listeners/{listener['id']}", "POST", listener)
        # This tier lists its nodes, where that of the guide discovers them.
        discover, proxy_protocol = section.blocks("toml")[0].splitlines()
        old, new = Transport.TCP.value, re.findall(r":(\d+)", discover)[0]
        self.tier.edit(lambda text: with_settings(text.replace(f':{old}"', f':{new}"'), proxy_protocol))
        await self.tier.command("reload", "--all")
        for broker in self.tier.brokers:
            await self.tier.command("empty", broker, "--for", "1h")
        await self.fleet.until_served()
        addresses = [client["ip_address"] for client in await self.cluster.clients(self.fleet.name)]
        assert addresses == [DEVICE_ADDRESS] * len(self.fleet.devices)


async def test_each_setting_of_the_guide(cluster, tier, new_fleet):
    """The settings add up, so in the end they are all on together, and with holds.

    Those for an evacuation, for EMQX's limits and for a dead host are only loaded: they must be accepted, and raise no problem.
    """
    tier.turn_on_holds()
    await tier.command("reload", "--all")
    fleet = new_fleet([Target(host, PLAIN_PORT) for host in tier.hosts], cluster.nodes[0].host, Habits(messages_per_s=2))
    await fleet.join(DEVICES)
    reader = Reader(cluster, tier, fleet)
    steps = {
        "Notice a split cluster": reader.probe_routing,
        "Protect an external authentication backend": reader.limit_logins,
        "Keep the wills in an evacuation": reader.watch_evacuations if cluster.version >= EVACUATES_SINCE else None,
        "Stay below the limits of EMQX": tier.follow_guide,
        "Let EMQX see the clients' addresses": reader.announce_addresses,
        "An EMQX host dies": tier.follow_guide,
    }
    assert list(steps) == [section.heading for section in sections((DOCS / GUIDE).read_text()) if "toml" in section.blocks]
    for heading, step in steps.items():
        if step:
            await step(heading)
            await fleet.until_served()
    await tier.until_ready()
    await throughout(QUIET_S, lambda: tier.command("top", "--once"), lambda text: "Problems: none" in text)
    await tier.until_no_hold()
    counts = await fleet.counts()
    lacking = "".join(f'; this version lacks "{heading}"' for heading, step in steps.items() if not step)
    print(f"{sum(map(bool, steps.values()))} settings, {counts}{lacking}", end=" ")
    assert_unharmed(counts)
    assert_truly_reported(counts, await fleet.presence(), has_holds=True)
    assert counts.reconnects == len(fleet.devices)
    assert sum([await instance.metric("held_wills_ended_total", how="released") for instance in tier.instances]) == len(fleet.devices)


async def test_proxy_protocol_with_the_name_of_a_certificate(bed, cluster, new_fleet):
    authority = Authority(bed.folder, "devices")
    await authority.create()
    await authority.issue("meter-7")
    tier = InitTier(bed, cluster.nodes, CERTIFICATE_PORT)
    await tier.init()
    tier.edit(
        lambda text: with_settings(text.replace('"server.key" }', '"server.key", client_ca = "devices.pem" }'), 'proxy_protocol = "v2"')
    )
    await tier.start()
    await tier.until_ready()
    tls = authority.client("meter-7")
    tls.load_verify_locations(bed.folder / "ca.crt")
    fleet = new_fleet([Target(host, TLS_PORT, tls) for host in tier.hosts], cluster.nodes[0].host)
    await fleet.join(DEVICES)
    names = [client["username"] for client in await cluster.clients(fleet.name)]
    counts = await fleet.counts()
    print(f"{names.count('meter-7')} of {DEVICES} devices have the name of their certificate, {counts}", end=" ")
    assert names == ["meter-7"] * DEVICES
    assert_unharmed(counts)
    assert counts.wills == 0
