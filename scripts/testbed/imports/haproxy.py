"""A grammar of haproxy.cfg. Most choices are common in real files; some are rare, and have no counterpart in tidegate."""

from .case import CIPHER_LISTS, OLD_PUBLIC, POOLS, RANGES, SHARED_HOST, SOURCES, UNUSUAL_PORT, Case, Dice, Port, broker_host

_CLIENT_ID = "req.payload(0,0),mqtt_field_value(connect,client_identifier)"
_VERSIONS = (
    "ssl-min-ver TLSv1.2",
    "ssl-min-ver TLSv1.3",
    "ssl-max-ver TLSv1.2",
    "no-sslv3 no-tlsv10 no-tlsv11",
    "no-tlsv12",
    "no-tlsv13",
    "force-tlsv12",
    "force-tlsv13",
)


def generate(seed: int) -> Case:
    return _Grammar(Dice(seed)).case()


class _Grammar:
    def __init__(self, dice: Dice) -> None:
        self.dice = dice
        self.result = dice.empty_case("haproxy.cfg")
        self.backends: list[str] = []
        # Options for TLS versions in `global`, in `bind` and in a crt-list could together exclude all versions, which HAProxy refuses.
        self.versions = dice.maybe(20, *_VERSIONS)

    def case(self) -> Case:
        dice = self.dice
        lines = [
            "global",
            "maxconn 200",
            "nbthread 1",
            dice.maybe(30, "log stdout format raw local0 err", "tune.ssl.default-dh-param 2048"),
        ]
        lines += [self.versions and f"ssl-default-bind-options {self.versions}"]
        lines += [dice.maybe(15, *(f"ssl-default-bind-ciphers {names}" for names in CIPHER_LISTS))]
        lines += [
            "defaults",
            "mode tcp",
            "timeout connect 2s",
            "timeout client 1m",
            "timeout server 1m",
            dice.maybe(30, "option dontlognull", "retries 2"),
        ]
        for index in range(1 + dice.chance(25)):
            lines += self.frontend(index, dice.pick("mqtt", "mqtt", "mqtt", "passthrough", "ws"))
        if dice.chance(12):
            lines += self.unusual_websocket()
        if dice.chance(25):
            lines += ["frontend site", "mode http", f"bind {OLD_PUBLIC}:80", "http-request return status 200"]
            self.result.other_ports.append(80)
        is_header = lambda line: line.split()[0] in ("global", "defaults", "frontend", "listen", "backend")
        self.result.files["haproxy.cfg"] = "".join(f"{'' if is_header(line) else '    '}{line}\n" for line in lines + self.backends if line)
        return self.result

    def file(self, text: str) -> str:
        name = f"list{len(self.result.files)}.txt"
        self.result.files[name] = text
        return name

    def address_list(self, entries: list[str]) -> str:
        """The test for a file with these entries, which gets others later."""
        name = self.file("# addresses" + self.dice.pick("\n", "\r\n").join(["", *entries, ""]))
        self.result.changes[name] = "".join(f"{entry}\n" for entry in self.dice.sample(RANGES, self.dice.randint(1, 2)))
        return f"src -f {name}"

    def unusual_websocket(self) -> list[str]:
        """MQTT over WebSocket that neither a path nor a port shows."""
        dice = self.dice
        self.result.ports.append(Port(2090, path="/mqtt"))
        self.backends += ["backend browsers", "mode http", f"server s1 {broker_host(dice.choice(POOLS))}:{UNUSUAL_PORT}"]
        route = dice.pick("default_backend browsers", "use_backend browsers if { hdr(Upgrade) -i websocket }")
        return [f"frontend {dice.pick('mqtt_ws', 'apps')}", "mode http", f"bind {self.result.host}:2090", route]

    def source(self) -> str:
        dice = self.dice
        entries = dice.sample(RANGES, dice.randint(1, 2))
        if dice.chance(12):
            entries.append(dice.pick("10.77.9.0/255.255.255.0", "2001:db8::/32", "::ffff:10.77.9.2", "::/0"))
        if dice.chance(25):
            return self.address_list(entries)
        if dice.chance(1):
            self.result.environment["RANGE"] = dice.choice(RANGES)
            return 'src "${RANGE-10.0.0.0/8}"'
        return f"src {' '.join(entries)}"

    def term(self, test: str, lines: list[str]) -> str:
        """In braces, or as an ACL that is added to the lines."""
        if self.dice.chance(50):
            return f"{{ {test} }}"
        name = f"a{len(lines)}"
        lines.append(f"acl {name} {test}")
        if test.startswith("src") and self.dice.chance(25):
            lines.append(f"acl {name} {self.source()}")
        return name

    def by_address(self, lines: list[str]) -> str:
        dice = self.dice
        term = lambda: dice.maybe(25, "!") + self.term(self.source(), lines)
        text = f"{dice.pick('if', 'if', 'unless')} {term()}"
        while dice.chance(25):
            text += dice.pick(" ", " || ", " or ") + term()
        return text

    def tls(self) -> str:
        dice = self.dice
        options = ""
        if dice.chance(8):
            options = dice.pick("", "[verify required] ", "[alpn mqtt] ", "[ssl-min-ver TLSv1.3] " * (not self.versions))
            words = [f"ssl crt-list {self.file(f'server.pem{chr(10)}second.pem {options}b.example{chr(10)}')} ca-file ca.crt"]
        else:
            words = ["ssl crt server.pem", dice.maybe(20, "crt second.pem")]
        if dice.chance(45):
            words += [
                "ca-file ca.crt",
                f"verify {dice.pick('required', 'required', 'optional', 'none')}",
                dice.maybe(20, "crl-file ca.crl"),
            ]
            words.append(dice.maybe(4, "ca-ignore-err all", "crt-ignore-err 23"))
        words.append(dice.maybe(30, *(_VERSIONS[:1] if self.versions or "ssl-min-ver" in options else _VERSIONS)))
        words += [
            dice.maybe(15, *(f"ciphers {names}" for names in CIPHER_LISTS)),
            dice.maybe(3, "strict-sni"),
            dice.maybe(8, "no-tls-tickets"),
        ]
        return " ".join(word for word in words if word)

    def frontend(self, index: int, kind: str) -> list[str]:
        dice = self.dice
        is_listen = dice.chance(30)
        lines = [f"{'listen' if is_listen else 'frontend'} f{index}", "mode http" * (kind == "ws"), dice.maybe(20, "maxconn 100")]
        path = dice.pick("/mqtt", "/mqtt", "/ws") if kind == "ws" else None
        accepts, expects, is_limited = dice.chance(8), dice.chance(8), dice.chance(15)
        first_has_tls = dice.chance(50)
        for number in range(1 + dice.chance(20)):
            port, has_tls = 2000 + 10 * index + number, kind != "passthrough" and first_has_tls != bool(number)
            bind = f"bind {self.result.host}:{port} {'accept-proxy ' * accepts}"
            if has_tls and dice.chance(4):
                self.result.environment["MUTUAL"] = "1"
                lines += [
                    ".if defined(MUTUAL)",
                    f"{bind}ssl crt server.pem ca-file ca.crt verify required",
                    ".else",
                    bind + self.tls(),
                    ".endif",
                ]
            else:
                lines.append(bind + (self.tls() if has_tls else ""))
            self.result.ports.append(Port(port, has_tls or kind == "passthrough", path, accepts or expects, is_limited))
        if expects:
            lines.append(f"tcp-request connection expect-proxy layer4 if {{ src {dice.choice(SOURCES[::2])} }}")
        self.rules(lines, kind, is_limited)
        default = self.routes(lines, kind, path, first_has_tls)
        if is_listen and default:
            lines += self.servers(kind)
        elif default:
            lines.append(f"default_backend {self.backend(kind)}")
        return lines

    def rules(self, lines: list[str], kind: str, is_limited: bool) -> None:
        dice = self.dice
        stages = ["tcp-request connection", "tcp-request session", "tcp-request content"] + ["http-request"] * (kind == "ws")
        limit_stage = dice.choice(stages[:3]) if is_limited else None
        for stage in stages:
            accept, reject = ("allow", "deny") if stage == "http-request" else ("accept", "reject")
            if stage == "tcp-request content":
                self.content_rules(lines, kind)
            for _ in range(dice.choice((0, 0, 0, 0, 0, 1, 1, 2))):
                lines.append(dice.maybe(10, "# as on the former host \\"))
                action = dice.pick(accept, reject, reject)
                lines.append(f"{stage} {action} {self.by_address(lines)}")
                lines.append(f"{stage} {reject}" if action == accept and dice.chance(40) else "")
            if dice.chance(4):
                # A rule for one address, before a feed that may come to have it, or to lose it.
                lines.append(f"{stage} {dice.pick(accept, reject)} if {{ src {dice.choice(SOURCES)} }}")
                lines.append(f"{stage} {reject} if {{ {self.address_list([dice.choice(RANGES)])} }}")
            if stage == limit_stage:
                self.limit(lines, stage)

    def content_rules(self, lines: list[str], kind: str) -> None:
        dice = self.dice
        if kind == "passthrough":
            lines += [
                "tcp-request inspect-delay 3s",
                dice.pick("tcp-request content accept if", "tcp-request content reject unless") + " { req.ssl_hello_type 1 }",
            ]
        elif kind == "mqtt" and dice.chance(50):
            lines += ["tcp-request inspect-delay 3s", "tcp-request content reject unless { req.payload(0,0),mqtt_is_valid }"]
            if dice.chance(30):
                test = self.term(f"{_CLIENT_ID} {dice.pick('-m beg test-', '-m str Admin', '-m sub est', '-m str -i admin')}", lines)
                lines.append(f"tcp-request content reject if {test} {dice.maybe(15, '!{ src 10.77.9.1 }')}")
        elif dice.chance(8):
            lines.append(
                "tcp-request content reject " + dice.pick("unless { ssl_c_used }", "unless { ssl_fc }", "if { ssl_c_s_dn(CN) near }")
            )

    def limit(self, lines: list[str], stage: str) -> None:
        dice = self.dice
        lines.append("stick-table type ip size 1k expire 1m store conn_cur")
        track = f"{stage} track-sc0 src {dice.maybe(20, 'unless { src 10.77.9.1 }')}"
        compare = f"{dice.pick('gt', 'ge')} {dice.randint(3, 4)} }} {dice.maybe(15, '!{ src 10.77.8.1 }')}"
        if dice.chance(30):
            lines += [f"{stage} reject if {{ src_conn_cur {compare}", track]
        else:
            lines += [track, f"{stage} reject if {{ sc0_conn_cur {compare}", dice.maybe(15, f"{stage} reject if {{ sc0_conn_cur gt 50 }}")]

    def routes(self, lines: list[str], kind: str, path: str | None, has_tls: bool) -> bool:
        """Returns whether the section gets a default backend."""
        dice = self.dice
        if kind == "ws":
            test = self.term(f"{dice.pick('path', 'path_beg')} {path}", lines)
            if dice.chance(25):
                lines.append(f"http-request deny unless {test}")
                return True
            more = dice.maybe(50, "{ hdr(Upgrade) -i websocket }", "{ hdr(Upgrade) -i websocket }", "{ ssl_fc }", "{ hdr(host) a.example }")
            lines.append(f"use_backend {self.backend(kind)} if {test} {more}")
            return False
        if dice.chance(5):
            lines += [f"use_backend {self.backend(kind)} if {{ {self.source()} }}" for _ in range(dice.randint(1, 2))]
            return False
        fetch = "req.ssl_sni" if kind == "passthrough" else "ssl_fc_sni"
        for _ in range(dice.randint(0, 3) if kind == "passthrough" else dice.choice((0, 0, 1, 2))):
            tests = [self.source()]
            if kind == "passthrough" or has_tls:
                tests.append(f"{fetch} {dice.pick('-i a.example', 'b.example iot.example', '-m end .iot.example', '-m beg x.')}")
            if any("mqtt_is_valid" in line for line in lines):
                tests.append(f"{_CLIENT_ID} -m beg test-")
            condition = " ".join(
                dice.maybe(5, "!") + self.term(test, lines) for test in dice.sample(tests, 1 + (len(tests) > 1 and dice.chance(15)))
            )
            lines.append(f"use_backend {self.backend(kind)} if {condition}")
        if kind == "passthrough" and dice.chance(20):
            entries = f"b.example {self.backend(kind)}\n.iot.example {self.backend(kind)}\n"
            lines.append(
                f"use_backend %[{fetch},lower,{dice.pick('map', 'map_end')}({self.file(entries)}{dice.maybe(50, ',' + self.backend(kind))})]"
            )
        return dice.chance(95)

    def backend(self, kind: str) -> str:
        name = f"mqtt{len(self.backends)}"
        rule = self.dice.maybe(2, f"tcp-request content reject if {{ src {self.dice.choice(RANGES)} }}")
        self.backends += [f"backend {name}", "mode http" * (kind == "ws"), rule, *self.servers(kind)]
        return name

    def servers(self, kind: str) -> list[str]:
        dice = self.dice
        lines = [dice.maybe(60, "balance leastconn", "balance roundrobin", "balance static-rr", "balance source")]
        header = dice.maybe(30, "send-proxy", "send-proxy-v2")
        port, options = (
            {"mqtt": 1883, "passthrough": 8883, "ws": 8083}[kind],
            [dice.maybe(50, "check", "check inter 5s rise 1", "check inter 500ms")],
        )
        if kind == "mqtt" and dice.chance(12):
            port = 8883
            options.append(dice.pick("ssl verify none", "ssl ca-file ca.crt verifyhost a.example", "ssl ca-file ca.crt sni str(a.example)"))
        if dice.chance(20):
            inherited = dice.pick("send-proxy", "send-proxy-v2")
            lines.append(f"default-server {inherited} maxconn 50")
            options.append("" if header == inherited else f"no-{inherited}")
        pool, is_local = dice.choice(POOLS), dice.chance(5)
        if port == 1883 and dice.chance(6):
            host = broker_host(pool, SHARED_HOST, expects_header=bool(header))
            nodes = (f"server s1 {host}:1883 backup", f"server s2 {host}:1884")
            return lines + [" ".join(filter(None, [node, *options, header])) for node in nodes]
        for number in range(1, dice.randint(2, 3)):
            host = broker_host(pool, number, expects_header=bool(header), is_local=is_local)
            lines.append(" ".join(filter(None, [f"server s{number} {host}:{port}", *options, header, dice.maybe(10, "weight 2")])))
        return [*lines, dice.maybe(5, "default-server backup send-proxy")]
