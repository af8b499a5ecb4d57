"""A tier between the brokers and the clients of the load generator. `site` has mosquitto and clients that keep a ledger."""

import asyncio
import contextlib
import json
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path

from ..haproxy import HAProxy
from ..instance import ADMIN_PORT, GOSSIP_PORT, Instance
from ..loadgen import CONNECTIONS_PER_PROCESS, Clients, Loadgen
from ..process import SETUP_TIMEOUT_S, SetupError, until
from ..stream import Transport
from ..tidegate import Tidegate
from ..tier import Endpoint

# The number of clients by endpoint, for each time in milliseconds since 1970.
Series = dict[int, dict[str, int]]
# HAProxy starts with all servers up. Its checks have found the closed ones after this time.
HAPROXY_CHECKED_S = 2.0


@dataclass(frozen=True)
class Setup:
    # "tidegate", "local" for instances without a cluster, or "haproxy".
    kind: str
    instances: int
    endpoints: int
    # The most that the run opens.
    connections: int = 1000
    # More keys for tidegate's pool.
    pool: str = ""
    health_ms: int = 500
    transport: Transport = Transport.TCP
    has_holds: bool = False
    # The last one does not run at first.
    has_late_instance: bool = False
    has_late_endpoint: bool = False


class MeasuredTidegate(Tidegate):
    """Without an access log, and with probes that the brokers do not count as clients."""

    setup: Setup

    def write_config(self, instance: int) -> str:
        host, setup = self.hosts[instance], self.setup
        text = f"""\
instance = {{ name = "lb-{instance + 1:02}", workers = 1 }}
admin = {{ bind = "{host}:{ADMIN_PORT}" }}
log = {{ access = "off" }}
[pools.brokers]
endpoints = {json.dumps([endpoint.address for endpoint in self.endpoints])}
health = {{ probe = "tcp", interval = "{setup.health_ms}ms", fast_interval = "{max(50, setup.health_ms // 4)}ms" }}
{setup.pool}
{self._listener(host, setup.transport)}
"""
        if setup.has_holds:
            text += '[goodbye]\nhold = "30s"\n'
        if setup.kind == "tidegate":
            seeds = json.dumps([f"{seed}:{GOSSIP_PORT}" for seed in self.hosts[:3]])
            text += f'[cluster]\nbind = "{host}:{GOSSIP_PORT}"\nseeds = {seeds}\nkeys_file = "gossip.keys"\n'
        return str(self.instances[instance].write_config(text))

    async def sees(self, endpoints: int) -> None:
        await self.until_all(
            "the endpoints are up", "pools/brokers", lambda pool: sum(e["eligible"] for e in pool["endpoints"]) >= endpoints
        )
        if self.setup.kind == "tidegate":
            await self.formed()


class MeasuredHAProxy(HAProxy):
    setup: Setup

    def _write_config(self, instance: int) -> str:
        certificate = f" ssl crt {self.certificate}" if self.setup.transport.has_tls else ""
        lines = ["global", "maxconn 9800", "nbthread 1", f"stats socket {self._file(instance, 'socket')}"]
        lines += ["defaults", "mode tcp", "timeout connect 2s", "timeout client 1h", "timeout server 1h"]
        lines += ["listen mqtt", f"bind {self.hosts[instance]}:{self.setup.transport.value}{certificate}", "balance leastconn"]
        lines += [f"server b{index} {endpoint.address} check inter {self.setup.health_ms}" for index, endpoint in enumerate(self.endpoints)]
        config = self._file(instance, "haproxy.cfg")
        config.write_text("\n".join([*lines, ""]))
        return str(config)

    async def sees(self, endpoints: int) -> None:
        await asyncio.sleep(HAPROXY_CHECKED_S)


class LoadSite:
    def __init__(self, setup: Setup, folder: Path) -> None:
        hosts = [f"127.0.10.{1 + index}" for index in range(setup.instances)]
        endpoints = [Endpoint(f"127.0.{20 + index // 250}.{1 + index % 250}", weight=1) for index in range(setup.endpoints)]
        self.tier = (MeasuredHAProxy if setup.kind == "haproxy" else MeasuredTidegate)(hosts, endpoints, folder, None)
        self.tier.setup = setup
        self.endpoints = [endpoint.address for endpoint in endpoints]
        self._folder = folder
        parts = 1 + setup.connections // CONNECTIONS_PER_PROCESS
        self._brokers = [
            Loadgen("broker", "--series", f"{folder}/series-{part}.csv", *self.endpoints[part::parts]) for part in range(parts)
        ]
        self.clients = Clients(parts)

    @property
    def instances(self) -> Sequence[Instance]:
        """Those that run. HAProxy has none."""
        return [self.tier.instances[index] for index in sorted(self.tier.running)] if isinstance(self.tier, Tidegate) else []

    def addresses(self, instances: Iterable[int]) -> list[str]:
        return [f"{self.tier.hosts[index]}:{self.tier.setup.transport.value}" for index in instances]

    def order_broker(self, endpoint: int, order: str) -> None:
        """The orders are "close", "open", "hang" and "delay MILLISECONDS"."""
        self._brokers[endpoint % len(self._brokers)].request(f"{order} {self.endpoints[endpoint]}")

    def counts(self) -> list[int]:
        """Returns the number of clients of each broker."""
        found = dict(word.rsplit("=", 1) for broker in self._brokers for word in broker.request("counts").split())
        return [int(found[endpoint]) for endpoint in self.endpoints]

    def will_events(self) -> list[tuple[str, int, int, str]]:
        """Takes the new events of clients with a will: the id, when its connection began, when the event was, and its kind."""
        events = (word.split(",") for broker in self._brokers for word in broker.request("wills").split()[1:])
        return [(client, int(began), int(at), kind) for client, began, at, kind in events]

    async def settle(self, count: int) -> list[int]:
        """Waits until so many clients are connected, also by the brokers' counts, and returns those."""
        if not await until(lambda: sum(self.counts()) == count, SETUP_TIMEOUT_S, interval_s=0.02):
            raise SetupError(f"the brokers have {sum(self.counts())} clients instead of {count}")
        return self.counts()

    def series(self, since_ms: int = 0) -> Series:
        """Leaves out the times that lack a sample of some endpoint."""
        times: Series = {}
        for path in self._folder.glob("series-*.csv"):
            for line in path.read_text().splitlines():
                fields = line.split(",")
                if len(fields) == 3 and fields[2]:
                    times.setdefault(int(fields[0]), {})[fields[1]] = int(fields[2])
        return {at: row for at, row in sorted(times.items()) if at >= since_ms and len(row) == len(self.endpoints)}

    def end(self) -> None:
        self.clients.end()
        for instance in range(len(self.tier.hosts)):
            self.tier.kill(instance)
        for broker in self._brokers:
            broker.end()


@contextlib.asynccontextmanager
async def running(setup: Setup) -> AsyncIterator[LoadSite]:
    """Yields a site whose instances see all brokers and each other, and whose clients will use them in turn."""
    folder = Path(tempfile.mkdtemp(prefix="testbed-"))
    site = LoadSite(setup, folder)
    try:
        if setup.has_late_endpoint:
            site.order_broker(setup.endpoints - 1, "close")
        if setup.transport.has_tls:
            await site.tier.renew_certificate()
        first = range(setup.instances - setup.has_late_instance)
        await asyncio.gather(*map(site.tier.start, first))
        await site.tier.sees(setup.endpoints - setup.has_late_endpoint)
        site.clients.targets(site.addresses(first))
        yield site
    except BaseException:
        print(f"logs are in {folder}")
        raise
    finally:
        site.end()
    shutil.rmtree(folder)
