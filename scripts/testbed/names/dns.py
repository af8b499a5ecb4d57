"""A stub resolver, a root server, and the resolvers of Debian. All are on loopback addresses of the run's network namespace."""

import asyncio
import contextlib
import random
import socket
import struct
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from ..process import Process, run

# The first name is delegated to the tier. The second has the addresses of all instances in the root zone.
ZONE, STATIC_NAME = "mqtt.site.example", "static.site.example"
TTL_S = 10
ROOT = "127.53.0.1"
RESOLVERS = {"Unbound": "127.53.1.1", "BIND": "127.53.1.2", "Knot Resolver": "127.53.1.3", "dnsmasq": "127.53.1.4"}
TIMEOUT_S = 1.0
TYPE_A, FLAG_RECURSION = 1, 0x100


@dataclass(frozen=True)
class Answer:
    # Empty after an error or a timeout.
    addresses: tuple[str, ...] = ()
    ttl_s: int = 0


async def _exchange(udp: socket.socket, query: bytes, attempts: int) -> bytes:
    """Repeats the query, as stub resolvers do. Only that makes dnsmasq try another server."""
    for _ in range(attempts):
        udp.send(query)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT_S):
                return await asyncio.get_running_loop().sock_recv(udp, 512)
    raise TimeoutError


async def look_up(server: str, name: str = ZONE, attempts: int = 3) -> Answer:
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    query = struct.pack(">6H", random.getrandbits(16), FLAG_RECURSION, 1, 0, 0, 0) + labels + struct.pack(">B2H", 0, TYPE_A, 1)
    with socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as udp:
        try:
            udp.connect((server, 53))
            reply = await _exchange(udp, query, attempts)
        except OSError:
            return Answer()
    addresses, ttl_s, offset = [], 0, len(query)
    for _ in range(int.from_bytes(reply[6:8])):
        while 0 < reply[offset] < 0xC0:
            offset += 1 + reply[offset]
        offset += 2 if reply[offset] else 1
        _, _, ttl_s, length = struct.unpack_from(">2HIH", reply, offset)
        offset += 10 + length
        addresses.append(socket.inet_ntoa(reply[offset - 4 : offset]))
    return Answer(tuple(addresses), ttl_s)


def name_servers(count: int) -> list[str]:
    return [f"lb-{index}.site.example" for index in range(count)]


def start_root(folder: Path, hosts: Sequence[str]) -> Process:
    """Also writes root.hints."""
    hints = f". 3600 NS root.example.\nroot.example. 3600 A {ROOT}\n"
    (folder / "root.hints").write_text(hints)
    records = [
        f"{ZONE}. 3600 NS {server}.\n{server}. 3600 A {host}\n{STATIC_NAME}. {TTL_S} A {host}\n"
        for server, host in zip(name_servers(len(hosts)), hosts, strict=True)
    ]
    (folder / "root.zone").write_text(". 3600 SOA root.example. hostmaster.example. 1 14400 3600 1209600 60\n" + hints + "".join(records))
    (folder / "nsd.conf").write_text(f"""\
server:
  ip-address: {ROOT}
  username: ""
  database: ""
  pidfile: ""
  zonesdir: "{folder}"
  zonelistfile: "{folder}/zone.list"
  xfrdfile: ""
  xfrdir: "{folder}"
  rrl-ratelimit: 0
remote-control:
  control-enable: no
zone:
  name: "."
  zonefile: root.zone
""")
    return Process(folder / "nsd.log", "nsd", "-d", "-c", str(folder / "nsd.conf"))


def start_resolvers(folder: Path, hosts: Sequence[str]) -> list[Process]:
    """With default settings, except that Unbound and BIND minimise names strictly, and Unbound varies their case as Knot does anyway."""
    unbound, bind, knot, dnsmasq = RESOLVERS.values()
    (folder / "unbound.conf").write_text(f"""\
server:
  interface: {unbound}
  username: ""
  chroot: ""
  directory: "{folder}"
  pidfile: ""
  use-syslog: no
  do-ip6: no
  root-hints: "{folder}/root.hints"
  do-not-query-localhost: no
  module-config: "iterator"
  qname-minimisation-strict: yes
  use-caps-for-id: yes
remote-control:
  control-enable: yes
  control-interface: "{folder}/unbound.sock"
""")
    (folder / "named.conf").write_text(f"""\
options {{
  directory "{folder}"; pid-file none; session-keyfile none; listen-on {{ {bind}; }}; listen-on-v6 {{ none; }};
  dnssec-validation no; qname-minimization strict;
}};
controls {{ }};
zone "." {{ type hint; file "root.hints"; }};
""")
    (folder / "kresd.conf").write_text(f"""\
net.listen('{knot}', 53)
net.ipv6 = false
trust_anchors.remove('.')
option('ALLOW_LOCAL', true)
modules.load('hints')
hints.root({{ ['root.example.'] = '{ROOT}' }})
""")
    # dnsmasq does not recurse, so it has the forward zone of a company's resolver.
    forwards = [f"--server=/{ZONE}/{host}" for host in hosts] + [f"--server={ROOT}"]
    return [
        Process(folder / "unbound.log", "unbound", "-d", "-c", str(folder / "unbound.conf")),
        Process(folder / "named.log", "named", "-g", "-4", "-n", "1", "-c", str(folder / "named.conf")),
        Process(folder / "kresd.log", "kresd", "-n", "-c", str(folder / "kresd.conf"), str(folder)),
        Process(folder / "dnsmasq.log", "dnsmasq", "-d", "-C", "/dev/null", "-R", "-h", "-z", "-a", dnsmasq, *forwards),
    ]


async def flush_unbound_servers(folder: Path) -> None:
    """Makes Unbound forget which name servers have not answered. Its cached answers stay."""
    await run("unbound-control", "-c", str(folder / "unbound.conf"), "flush_infra", "all")
