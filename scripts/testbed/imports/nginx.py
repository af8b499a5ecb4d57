"""A grammar of nginx.conf. Most choices are common in real files; some are rare, and have no counterpart in tidegate."""

from .case import CIPHER_LISTS, OLD_PUBLIC, POOLS, RANGES, SHARED_HOST, SOURCES, UNUSUAL_PORT, WILDCARD, Case, Dice, Port, broker_host

UPGRADE = ("proxy_http_version 1.1;", "proxy_set_header Upgrade $http_upgrade;", 'proxy_set_header Connection "upgrade";')

# So that NGINX needs no folder of the system.
HTTP_BASICS = ("access_log off;", *(f"{name}_temp_path temp;" for name in ("client_body", "proxy", "fastcgi", "scgi", "uwsgi")))


def generate(seed: int) -> Case:
    return _Grammar(Dice(seed)).case()


def block(head: str, *lines: str) -> str:
    inside = "".join(f"    {line}\n" for text in lines for line in text.splitlines())
    return f"{head} {{\n{inside}}}"


class _Grammar:
    def __init__(self, dice: Dice) -> None:
        self.dice = dice
        self.result = dice.empty_case("nginx.conf")
        self.definitions: list[str] = []

    def case(self) -> Case:
        dice = self.dice
        is_http = dice.chance(30)
        servers = [self.http_servers(index) if is_http else self.stream_server(index) for index in range(1 + dice.chance(25))]
        inherited = [*HTTP_BASICS] if is_http else []
        inherited += self.rules(20) + [dice.maybe(10, f"ssl_ciphers {dice.choice(CIPHER_LISTS)};")]
        outer = block("http" if is_http else "stream", *inherited, *self.definitions, *self.included(servers))
        web = "" if is_http else self.web_servers()
        self.result.files["nginx.conf"] = f"events {{ worker_connections 200; }}\n{outer}\n{web}\n"
        return self.result

    def web_servers(self) -> str:
        """A web site at the public address, and MQTT over WebSocket that neither a path nor a port shows."""
        servers = []
        if self.dice.chance(30):
            servers.append(block("server", f"listen {OLD_PUBLIC}:80;", "return 200;"))
            self.result.other_ports.append(80)
        if self.dice.chance(6):
            location = block("location /", f"proxy_pass http://{broker_host(1)}:{UNUSUAL_PORT};", *UPGRADE)
            servers.append(block("server", f"listen {self.result.host}:2090;", location))
            self.result.ports.append(Port(2090, path="/mqtt"))
        return block("http", *HTTP_BASICS, *servers) if servers else ""

    def included(self, lines: list[str]) -> list[str]:
        """The lines, or an include that stands for them."""
        if not any(lines) or not self.dice.chance(15):
            return lines
        n = len(self.result.files)
        name, pattern = self.dice.choice(
            [
                (f"p{n}_params",) * 2,
                (f"d{n}/a.conf", f"d{n}/*.conf"),
                (f"d{n}/t/a.conf", f"d{n}/*/a.conf"),
                (f"d{n}/1.conf", f"d{n}/[0-9]*.conf"),
            ]
        )
        self.result.files[name] = "\n".join(lines) + "\n"
        return [f"include {pattern};"]

    def rules(self, percent: int) -> list[str]:
        dice = self.dice
        if not dice.chance(percent):
            return []
        addresses = [*RANGES, "10.77.009.002", "2001:db8::/32"]
        rules = [f"{dice.pick('allow', 'deny')} {dice.choice(addresses)};" for _ in range(dice.randint(1, 4))]
        return self.included([*rules, dice.maybe(60, "deny all;", "deny all;", "allow all;")])

    def tls(self, name: str = "server") -> list[str]:
        dice = self.dice
        lines = [f"ssl_certificate {name}.crt;", f"ssl_certificate_key {name}.key;", dice.maybe(30, "ssl_session_timeout 10m;")]
        versions = dice.maybe(85, "TLSv1.2 TLSv1.3", "TLSv1.2 TLSv1.3", "TLSv1.2", "TLSv1.3", "TLSv1 TLSv1.1 TLSv1.2")
        lines += [versions and f"ssl_protocols {versions};", dice.maybe(25, *(f"ssl_ciphers {names};" for names in CIPHER_LISTS))]
        if dice.chance(45):
            verify = dice.pick("on", "on", "on", "optional", "off") if dice.chance(95) else "optional_no_ca"
            clients = ["ssl_client_certificate ca.crt;", f"ssl_verify_client {verify};", dice.maybe(20, "ssl_crl ca.crl;")]
            clients += [
                dice.maybe(30, *(f"ssl_verify_depth {depth};" for depth in range(3))),
                dice.maybe(5, "ssl_trusted_certificate ca2.crt;"),
            ]
            lines += self.included(clients)
        return lines

    def listen(self, port: int, has_tls: bool, **facts: bool | str) -> list[str]:
        """`listen`, with the balancers in front and the limits."""
        dice = self.dice
        has_header, is_limited = dice.chance(10), dice.chance(15)
        has_both_families = self.result.host == WILDCARD and "path" not in facts and not has_header and dice.chance(25)
        address = f"[::]:{port} ipv6only=off" if has_both_families else f"{self.result.host}:{port}"
        lines = [f"listen {address}{' ssl' * has_tls}{' proxy_protocol' * has_header}{dice.maybe(10, ' so_keepalive=on', ' backlog=100')};"]
        if has_both_families:
            lines.append(dice.maybe(70, "allow ::1; deny ::/0;", "deny ::/8;", "deny 2001:db8::/32;"))
        if has_header and dice.chance(70):
            lines += [f"set_real_ip_from {dice.pick(SOURCES[0], '0.0.0.0/0')};", "real_ip_header proxy_protocol;" * ("path" in facts)]
        if is_limited:
            self.definitions.append(f"limit_conn_zone $binary_remote_addr zone=z{port}:1m;")
            lines.append(f"limit_conn z{port} {dice.randint(3, 4)};")
        self.result.ports.append(Port(port, **{"tls": has_tls, **facts}, header=has_header, limited=is_limited))
        return lines

    def upstream(self, port: int, expects_header: bool = False) -> str:
        dice = self.dice
        pool, name = dice.choice(POOLS), f"u{len(self.definitions)}"
        if port == 1883 and dice.chance(5):
            host = broker_host(pool, SHARED_HOST, expects_header=expects_header)
            self.definitions.append(block(f"upstream {name}", f"server {host}:1883 backup;", f"server {host}:1884;"))
            return name
        is_local = dice.chance(5)
        first, second = (f"{broker_host(pool, number, expects_header=expects_header, is_local=is_local)}:{port}" for number in (1, 2))
        if dice.chance(25):
            return first
        servers = [
            f"server {first}{dice.maybe(30, ' weight=2', ' max_fails=0')};",
            dice.maybe(60, f"server {second};", f"server {second} down;"),
        ]
        self.definitions.append(block(f"upstream {name}", dice.maybe(50, "least_conn;", "hash $remote_addr consistent;"), *servers))
        return name

    def choice(self, by_name: str | None, port: int, expects_header: bool) -> str:
        """The argument of proxy_pass."""
        dice = self.dice
        target = lambda: self.upstream(port, expects_header)
        if by_name and dice.chance(60):
            names = dice.sample(["a.example", "B.example", "*.iot.example", "*.x.iot.example", "x.iot.*"], dice.randint(1, 3))
            names += [dice.maybe(15, ".example"), dice.maybe(5, "~^y")]
            head, entries = f"map {by_name}", ["hostnames;" * dice.chance(95), *(f"{name} {target()};" for name in names if name)]
        elif dice.chance(15):
            head, entries = "geo", [f"{addresses} {target()};" for addresses in dice.sample(RANGES, dice.randint(1, 3))]
        else:
            return target()
        entries.append(f"default {target()};" * dice.chance(92))
        variable = f"$v{len(self.definitions)}"
        self.definitions.append(block(f"{head} {variable}", *entries))
        return variable

    def stream_server(self, index: int) -> str:
        dice = self.dice
        kind, sends_header = dice.pick("plain", "plain", "tls", "tls", "passthrough"), dice.chance(30)
        lines = self.listen(2000 + index, kind == "tls", tls=kind != "plain") + self.rules(45)
        lines += self.tls() if kind == "tls" else ["ssl_preread on;" * (kind == "passthrough")]
        by_name = {"tls": "$ssl_server_name", "passthrough": "$ssl_preread_server_name"}.get(kind)
        port = 8883 if kind == "passthrough" else 1883
        if port == 1883 and dice.chance(10):
            port = 8883
            lines += [
                "proxy_ssl on;",
                dice.maybe(50, "proxy_ssl_verify on; proxy_ssl_trusted_certificate ca.crt; proxy_ssl_name a.example;"),
            ]
        lines += [f"proxy_pass {self.choice(by_name, port, sends_header)};", "proxy_protocol on;" * sends_header]
        return block("server", *lines, dice.maybe(40, "proxy_timeout 10m;", "proxy_connect_timeout 2s;", "tcp_nodelay on;"))

    def http_servers(self, index: int) -> str:
        dice = self.dice
        path, has_tls = dice.pick("/mqtt", "/mqtt", "/ws"), dice.chance(50)
        inner = [
            f"proxy_pass http://{self.upstream(8083)}{dice.maybe(25, '/', '/mqtt')};",
            *UPGRADE,
            dice.maybe(40, "proxy_set_header Host $host;"),
        ]
        inner += [
            *self.rules(25),
            dice.maybe(6, "internal;", 'auth_basic "x"; auth_basic_user_file none;', "limit_except POST { deny all; }"),
        ]
        location = block(f"location {dice.maybe(40, '= ', '^~ ')}{path}", *inner)
        other = dice.maybe(12, "location / { return 404; }", "location ~ ^/m { return 403; }", 'if ($http_origin = "") { return 403; }')
        lines = self.listen(2000 + index, has_tls, path=path) + self.rules(25) + (self.tls() if has_tls else [])
        first = block("server", *lines, "server_name a.example;", location, other)
        if not has_tls or not dice.chance(20):
            return first
        own = [line.replace("server.", "second.") for line in lines[1:]] if dice.chance(50) else self.tls("second") + self.rules(30)
        second = block("server", f"listen {self.result.host}:{2000 + index} ssl;", *own, "server_name b.example;", location)
        return f"{first}\n{second}"
