"""Configurations with the directives that EMQX's manual uses on its pages about HAProxy, NGINX and rebalancing."""

from .brokers import API_LOGIN, LOGIN_PORT
from .case import OLD_INNER, Case, Port, broker_host
from .nginx import HTTP_BASICS, UPGRADE, block

_TLS = "ssl crt server.pem"
_STICKY = "stick-table type string len 64 size 10k expire 1h\nstick on req.payload(0,0),mqtt_field_value(connect,client_identifier)"
_ONLY_MQTT = "tcp-request inspect-delay 10s\ntcp-request content reject unless { req.payload(0,0),mqtt_is_valid }"
_AVAILABILITY = f'option httpchk\nhttp-check send meth GET uri /api/v5/load_rebalance/availability_check hdr Authorization "{API_LOGIN}"'

_NGINX_TLS = (
    "ssl_certificate server.crt; ssl_certificate_key server.key; ssl_session_cache shared:sessions:1m; ssl_session_timeout 5m;",
    "ssl_protocols TLSv1 TLSv1.1 TLSv1.2; ssl_ciphers HIGH:!aNULL:!MD5;",
)
_NGINX_MUTUAL = (*_NGINX_TLS, "ssl_client_certificate ca.crt; ssl_verify_client on;")
_STREAM = "proxy_protocol on; proxy_connect_timeout 5s; proxy_timeout 30m; proxy_buffer_size 1M; tcp_nodelay on;"
_HEADERS = {"Host": "$host", "X-Real-IP": "$remote_addr", "REMOTE-HOST": "$remote_addr", "X-Forwarded-For": "$proxy_add_x_forwarded_for"}

# Its source addresses belong to the old host, so `init --from` has to write a TODO for a tier.
TIED_TO_HOST = "nginx source addresses"


def _haproxy(backend: str, server: str, bind: str = "", rules: str = "", *, port: int = 1883) -> Case:
    servers = [f"server node{n} {broker_host(1, n, expects_header='send-proxy' in server)}:{port} {server}" for n in (1, 2)]
    number = 8083 if port == 8083 else 1883
    lines = [
        "global\nlog stdout local0 err\nmaxconn 1000",
        "defaults\nlog global\nmode tcp\noption tcplog\ntimeout connect 5000\ntimeout client 5m\ntimeout server 5m\nmaxconn 500",
        f"frontend devices\nbind {OLD_INNER}:{number} {bind}\nmode tcp\n{rules}\ndefault_backend nodes",
        f"backend nodes\nmode tcp\n{backend}",
        *servers,
        f"frontend stats\nmode http\nbind {OLD_INNER}:8888\nstats enable\nstats uri /stats\nstats refresh 5s\n",
    ]
    ports = [Port(number, tls=bool(bind), path="/mqtt" if port == 8083 else None)]
    return Case({"haproxy.cfg": "\n".join(lines)}, ports, is_emqx=True, other_ports=[8888])


def _stream(method: str = "", options: tuple[str, str] = ("", ""), server: tuple[str, ...] = (), outer: str = "") -> Case:
    has_tls = any("ssl" in line for line in server)
    servers = [f"server {broker_host(1, n + 1, expects_header=True)}:1883 {options[n]};" for n in (0, 1)]
    listen = f"listen {OLD_INNER}:1883{' ssl' * has_tls};"
    text = block("stream", outer, block("upstream nodes", method, *servers), block("server", listen, *server, "proxy_pass nodes;", _STREAM))
    return Case(
        {"nginx.conf": f"worker_processes auto;\nevents {{ worker_connections 200; }}\n{text}\n"}, [Port(1883, tls=has_tls)], is_emqx=True
    )


def _websocket(method: str = "", tls: tuple[str, ...] = ()) -> Case:
    upstream = block("upstream nodes", method, *(f"server {broker_host(1, n)}:8083;" for n in (1, 2)))
    headers = [f"proxy_set_header {name} {value};" for name, value in _HEADERS.items()]
    timeouts = "proxy_buffering off; proxy_connect_timeout 5s; proxy_send_timeout 1h; proxy_read_timeout 1h;"
    location = block("location /mqtt", "proxy_pass http://nodes;", *UPGRADE, *headers, timeouts)
    server = block("server", f"listen {OLD_INNER}:8443{' ssl' * bool(tls)};", "server_name a.example;", *tls, location)
    status = block("server", f"listen {OLD_INNER}:8888;", "location /status { stub_status on; access_log off; }")
    text = block("http", *HTTP_BASICS, upstream, server, status)
    return Case({"nginx.conf": f"events {{}}\n{text}\n"}, [Port(8443, tls=bool(tls), path="/mqtt")], is_emqx=True, other_ports=[8888])


def cases() -> dict[str, Case]:
    outgoing = 'split_clients "$remote_addr$remote_port" $outgoing { 50% 10.77.7.1; * 10.77.7.2; }'
    return {
        "haproxy sticky": _haproxy(_STICKY, "", rules=_ONLY_MQTT),
        "haproxy tls": _haproxy("balance roundrobin", "check-send-proxy send-proxy-v2", _TLS),
        "haproxy mutual tls": _haproxy(
            "balance roundrobin", "check-send-proxy send-proxy-v2-ssl-cn", f"{_TLS} ca-file ca.crt verify required"
        ),
        "haproxy ws": _haproxy("balance roundrobin", "check", port=8083),
        "haproxy wss": _haproxy("balance roundrobin", "check", _TLS, port=8083),
        "haproxy weights": _haproxy("balance roundrobin", "check weight 5"),
        "haproxy source": _haproxy("balance source", ""),
        "haproxy leastconn": _haproxy("balance leastconn", ""),
        "haproxy rebalancing": _haproxy(
            f"balance leastconn\n{_AVAILABILITY}", f"check port {LOGIN_PORT} inter 1000 fall 2 rise 5 weight 1 maxconn 100"
        ),
        "nginx down": _stream(options=("max_fails=2 fail_timeout=10s", "down")),
        "nginx backup": _stream(options=("", "backup")),
        "nginx tls": _stream(server=(*_NGINX_TLS, "ssl_verify_depth 2;")),
        "nginx mutual tls": _stream(server=(*_NGINX_MUTUAL, "ssl_verify_depth 1;")),
        "nginx weights": _stream(options=("weight=3", "weight=1")),
        "nginx least_conn": _stream("least_conn;"),
        TIED_TO_HOST: _stream(server=("proxy_bind $outgoing;",), outer=outgoing),
        "nginx ws": _websocket(),
        "nginx ip_hash": _websocket("ip_hash;"),
        "nginx wss": _websocket(tls=_NGINX_TLS),
        "nginx mutual wss": _websocket(tls=_NGINX_MUTUAL),
    }
