#!/usr/bin/env bash
# Runs configurations in HAProxy and NGINX, and side by side in tidegate after `tidegate import`. The same clients have to get the same
# results from both: the broker they reach, the address that the broker sees, and whether they are refused.
set -euo pipefail
# shellcheck source=scripts/acceptance/lib.sh
. "$(dirname "$0")/lib.sh"

make_certs
cat "$work/listener.pem" "$work/listener.key" >"$work/both.pem"

# Brokers `a` and `b` with plain MQTT, TLS and WebSocket. Clients tell them apart by a retained message.
for name in a b; do
    last=$([ $name = a ] && echo 21 || echo 22)
    start_mosquitto "$name" "127.0.0.$last" 1883 "listener 8883 127.0.0.$last" "certfile $work/listener.pem" "keyfile $work/listener.key" \
        "listener 80$last 127.0.0.$last" "protocol websockets"
    mosquitto_pub -h "127.0.0.$last" -t name -m "$name" -r
done
# This broker prints the PROXY headers that it receives.
start_fake header 127.0.0.33:1883 serve --proxy

OTHER=127.0.0.20
OURS=127.0.0.10

ready() { curl -sf "http://$ADMIN/readyz"; }

# side_by_side NAME: starts the configuration $work/NAME.cfg or NAME.conf, and the same after the import. @ stands for the address.
side_by_side() {
    local name=$1 file
    printf '%s\n' "-- $name"
    file=$(ls "$work/$name".c*)
    sed "s|@|$OTHER|g" "$file" >"$work/other.${file##*.}"
    sed "s|@|$OURS|g" "$file" >"$work/ours.${file##*.}"
    if [ "${file##*.}" = cfg ]; then
        start other haproxy -db -f "$work/other.cfg"
    else
        start other nginx -p "$work" -c "$work/other.conf"
    fi
    mkdir -p "$work/$name"
    printf '[admin]\nbind = "%s"\n' "$ADMIN" >"$work/$name/tidegate.toml"
    must "$name is imported" "$TIDEGATE" import "$work/ours.${file##*.}" --lists "$work/$name" >>"$work/$name/tidegate.toml"
    start tidegate "$TIDEGATE" run -c "$work/$name/tidegate.toml"
    must "tidegate is ready" wait_for 10 ready
    must "the other one listens" wait_for 10 listens "$OTHER" "$2"
}

end_both() {
    stop other KILL
    stop tidegate KILL
}

# same DESCRIPTION EXPECTED PORT OPTION...: both balancers give this result.
same() {
    local description=$1 expected=$2 port=$3 theirs ours
    shift 3
    { read -r theirs && read -r ours; } < <(python3 "$here/visit.py" "$OTHER:$port" "$OURS:$port" "$@")
    if [ "$theirs" = "$expected" ] && [ "$ours" = "$expected" ]; then
        ok "$description: $expected"
    else
        fail "$description: expected $expected, the other one gives $theirs, tidegate $ours"
    fi
}

# seen ADDRESS: whether the broker has received this client address twice since the last call, once from each balancer.
seen() {
    local count
    count=$(grep -c "\"source\": \"$1|" "$work/header.log" || true)
    : >"$work/header.log"
    [ "$count" -eq 2 ]
}

haproxy_defaults='defaults
    mode tcp
    timeout connect 5s
    timeout client 60s
    timeout server 60s'

cat >"$work/plain.cfg" <<CFG
$haproxy_defaults
frontend mqtt
    bind @:1883
    bind @:8883 ssl crt $work/both.pem
    tcp-request inspect-delay 2s
    tcp-request content reject unless { req.payload(0,0),mqtt_is_valid }
    default_backend a
backend a
    server a 127.0.0.21:1883 check
CFG
side_by_side plain 1883
same "a client" a 1883
same "a client with TLS" a 8883 --ca "$work/ca.pem"
same "a client with another protocol" refused 1883 --garbage
end_both

cat >"$work/mutual.cfg" <<CFG
global
    ca-base $work
    crt-base $work
$haproxy_defaults
listen devices
    bind @:8883 ssl crt both.pem ca-file ca.pem verify required
    server b 127.0.0.22:1883 check
CFG
side_by_side mutual 8883
same "a client with a certificate" b 8883 --ca "$work/ca.pem" --cert "$work/meter-7.pem" --key "$work/meter-7.key"
same "a client without one" refused 8883 --ca "$work/ca.pem"
end_both

cat >"$work/names.cfg" <<CFG
$haproxy_defaults
frontend tls
    bind @:8883
    tcp-request inspect-delay 2s
    tcp-request content accept if { req_ssl_hello_type 1 }
    use_backend b if { req_ssl_sni -i b.example }
    default_backend a
backend a
    server a 127.0.0.21:8883 check
backend b
    server b 127.0.0.22:8883 check
CFG
side_by_side names 8883
same "a client of the one name" b 8883 --ca "$work/ca.pem" --sni b.example
same "a client of another name" a 8883 --ca "$work/ca.pem" --sni other.example
end_both

printf '# blocked\n127.0.0.77\n' >"$work/blocked.lst"
cat >"$work/addresses.cfg" <<CFG
$haproxy_defaults
frontend mqtt
    bind @:1883
    acl trusted src 127.0.0.64/28
    tcp-request connection reject if { src -f $work/blocked.lst }
    tcp-request connection reject unless trusted
    default_backend a
backend a
    server a 127.0.0.21:1883 check
CFG
side_by_side addresses 1883
same "an address in the list" refused 1883 --source 127.0.0.77
same "its neighbour" a 1883 --source 127.0.0.78
same "an address outside of the range" refused 1883 --source 127.0.0.90
end_both

cat >"$work/limits.cfg" <<CFG
$haproxy_defaults
frontend mqtt
    bind @:1883
    stick-table type ip size 1k expire 1m store conn_cur
    tcp-request connection track-sc0 src
    tcp-request connection reject if { sc0_conn_cur gt 2 }
    default_backend a
backend a
    server a 127.0.0.21:1883 check
CFG
side_by_side limits 1883
same "three clients of one address" "a a refused" 1883 --count 3
end_both

cat >"$work/header.cfg" <<CFG
$haproxy_defaults
frontend direct
    bind @:1883
    default_backend broker
frontend behind
    bind @:1884 accept-proxy
    default_backend broker
backend broker
    server broker 127.0.0.33:1883 send-proxy-v2
CFG
side_by_side header 1883
same "a client whose address the broker gets" served 1883 --source 127.0.0.79
check "the broker sees it" seen 127.0.0.79
same "a client behind a balancer" served 1884 --header 203.0.113.5
check "the broker sees the client and not the balancer" seen 203.0.113.5
same "a client without a header" refused 1884
end_both

nginx_begin="load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
master_process off;
pid $work/nginx.pid;
error_log stderr;
events { worker_connections 512; }"

cat >"$work/stream.conf" <<CFG
$nginx_begin
stream {
    limit_conn_zone \$binary_remote_addr zone=clients:1m;
    upstream broker { least_conn; server 127.0.0.33:1883; }
    server {
        listen @:1883;
        allow 127.0.0.64/28;
        deny all;
        limit_conn clients 2;
        proxy_protocol on;
        proxy_pass broker;
    }
}
CFG
side_by_side stream 1883
same "three clients of one address" "served served refused" 1883 --count 3 --source 127.0.0.79
same "an address outside of the range" refused 1883 --source 127.0.0.90
end_both

cat >"$work/certificates.conf" <<CFG
$nginx_begin
stream {
    ssl_certificate listener.pem;
    ssl_certificate_key listener.key;
    server {
        listen @:8883 ssl;
        ssl_client_certificate ca.pem;
        ssl_verify_client on;
        proxy_pass 127.0.0.21:1883;
    }
    server {
        listen @:8884 ssl;
        proxy_pass 127.0.0.22:8883;
        proxy_ssl on;
    }
}
CFG
side_by_side certificates 8883
same "a client with a certificate" a 8883 --ca "$work/ca.pem" --cert "$work/meter-7.pem" --key "$work/meter-7.key"
same "a client without one" refused 8883 --ca "$work/ca.pem"
same "a broker with TLS" b 8884 --ca "$work/ca.pem"
end_both

cat >"$work/map.conf" <<CFG
$nginx_begin
stream {
    map \$ssl_preread_server_name \$name { hostnames; .b.example b; default a; }
    upstream a { server 127.0.0.21:8883; }
    upstream b { server 127.0.0.22:8883; }
    server { listen @:8883; ssl_preread on; proxy_pass \$name; }
}
CFG
side_by_side map 8883
same "a name of the map" b 8883 --ca "$work/ca.pem" --sni b.example
same "a name below it" b 8883 --ca "$work/ca.pem" --sni deep.b.example
same "another name" a 8883 --ca "$work/ca.pem" --sni other.example
end_both

cat >"$work/websocket.conf" <<CFG
$nginx_begin
http {
    access_log off;
    client_body_temp_path $work/body;
    proxy_temp_path $work/proxy;
    fastcgi_temp_path $work/fastcgi;
    uwsgi_temp_path $work/uwsgi;
    scgi_temp_path $work/scgi;
    server {
        listen @:8083;
        location /mqtt {
            proxy_pass http://127.0.0.21:8021;
            proxy_http_version 1.1;
            proxy_set_header Upgrade \$http_upgrade;
            proxy_set_header Connection "upgrade";
        }
    }
}
CFG
side_by_side websocket 8083
same "a client in a browser" a 8083 --ws /mqtt
same "another path" refused 8083 --ws /other
end_both
finish
