#!/usr/bin/env bash
# Checks that planned changes cause no false alarms. Devices with wills stay in use while every instance is restarted, every broker is
# emptied, and the brokers are levelled. A broker publishes the will of a connection that ends without a DISCONNECT, so a plain restart
# would report half of the devices as offline.
#
# The three brokers are one mosquitto with three addresses, so they share their sessions like the nodes of a cluster.
set -euo pipefail
# shellcheck source=scripts/acceptance/lib.sh
. "$(dirname "$0")/lib.sh"

count=1000 few=200 back=(1 10) hold=30
if [ "$QUICK" = yes ]; then count=120 few=40 back=(0.5 3) hold=8; fi
wills=$((few / 2))
make_certs
start_mosquitto brokers 127.0.0.21 1883 "listener 1883 127.0.0.22" "listener 1883 127.0.0.23" "max_inflight_messages 100" \
    "max_queued_messages 10000" "allow_anonymous true"
"$TIDEGATE" keygen "$work/gossip.keys"
instance() {
    cat >"$work/lb-$1.toml" <<TOML
[instance]
name = "lb-$1"
workers = 1
handover = "$work/lb-$1.sock"
handover_drain = "10s"
[admin]
bind = "127.0.0.1$1:9090"
[log]
access = "off"
[drain]
delay = "500ms"
grace = "0s"
[goodbye]
hold = "${hold}s"
[cluster]
bind = "127.0.0.1$1:7946"
seeds = ["127.0.0.10:7946", "127.0.0.11:7946"]
keys_file = "gossip.keys"
[[listeners]]
bind = "127.0.0.1$1:1883"
pool = "emqx"
[[listeners]]
bind = "127.0.0.1$1:8883"
pool = "emqx"
tls = { cert = "listener.pem", key = "listener.key" }
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]
health = { interval = "1s" }
TOML
    start "lb-$1" "$TIDEGATE" run -c "$work/lb-$1.toml"
    must "lb-$1 serves" wait_for 10 curl -sf -o /dev/null "http://127.0.0.1$1:9090/readyz"
}
for number in 0 1 2; do instance "$number"; done

# fleet NAME ADDRESSES OPTION...
fleet() {
    local name=$1 addresses=$2
    shift 2
    # shellcheck disable=SC2086 # several addresses
    start "$name" python3 "$here/fleet.py" --instance $addresses --broker 127.0.0.21 --ca "$work/ca.pem" --prefix "$name" \
        --back "${back[@]}" "$@"
    must "the devices are connected" wait_for 60 grep -q ready "$work/$name.log"
}
has_lines() { [ "$(wc -l <"$work/$1.log")" -ge "$2" ]; }
# report NAME: the fleet's counts.
report() {
    local lines
    lines=$(wc -l <"$work/$1.log")
    signal "$1" USR1
    wait_for 5 has_lines "$1" $((lines + 1))
    tail -n 1 "$work/$1.log"
}
is() { [ "$(report "$1" | jq "$2")" = true ]; }
ended() { ! kill -0 "${pid_of[$1]}" 2>/dev/null; }
admin() { "$TIDEGATE" "$@" --admin http://127.0.0.10:9090; }
spread() { admin pools --json | jq -r '.pools[0].endpoints | map(.cluster_connections) | "\(.)"'; }

tier="127.0.0.10 127.0.0.11 127.0.0.12"
fleet device "$tier" --count "$count"
printf 'clients: %s\n' "$(curl -s http://127.0.0.10:9090/metrics | grep '^tidegate_clients{' | grep -v ' 0$' | tr '\n' ' ')"

# Each instance is restarted in turn.
for number in 0 1 2; do
    signal "lb-$number" TERM
    must "lb-$number drains" wait_for 60 ended "lb-$number"
    instance "$number"
done
check "all are back after three restarts" wait_for 30 is device ".connected == $count"
printf '%s\n' "$(report device)"
check "nobody was reported as offline" is device '.wills == 0'
before=$(report device | jq .disconnects)

# All instances are upgraded at the same time. Clients without TLS move to the new processes. Those with TLS are closed once, because
# they come back to a new process.
for number in 0 1 2; do
    start "new-$number" "$TIDEGATE" run -c "$work/lb-$number.toml"
done
for number in 0 1 2; do
    must "the old process of lb-$number ends" wait_for 120 ended "lb-$number"
    pid_of[lb-$number]=${pid_of[new-$number]}
    unset "pid_of[new-$number]"
done
check "all are back after the upgrade" wait_for 30 is device ".connected == $count"
printf '%s\n' "$(report device)"
check "nobody was reported as offline" is device '.wills == 0'
after=$(report device | jq .disconnects)
check "$((after - before)) of $count clients were disconnected, those with TLS" test $((after - before)) -le $((count / 3 + 1))
before=$after

# Each broker is emptied in turn.
for last in 21 22 23; do
    begin=$(now_ms)
    check "127.0.0.$last is emptied" admin empty "127.0.0.$last:1883" --rate 500 --timeout 60s
    printf '%s after %d ms\n' "$(spread)" $(($(now_ms) - begin))
    admin undrain "127.0.0.$last:1883"
done
check "all are back after three empty brokers" wait_for 30 is device ".connected == $count"
printf '%s\n' "$(report device)"
check "nobody was reported as offline" is device '.wills == 0'
admin pools
admin level --dry-run
check "the pool is levelled" admin level --rate 200
is_even() { [ "$(admin pools --json | jq '.pools[0] | .spread <= 0.05 and .cluster_connections >= '"$count")" = true ]; }
check "the brokers are level again" wait_for 60 is_even
printf '%s\n' "$(spread)"
check "all are back" wait_for 30 is device ".connected == $count"
printf '%s\n' "$(report device)"
check "nobody was reported as offline" is device '.wills == 0'
after=$(report device | jq .disconnects)
printf 'emptied and levelled: %s disconnects for each client\n' "$(jq -n "($after - $before) / $count * 100 | round / 100")"

signal device TERM
must "the devices end" wait_for 30 ended device
printf '%s\n' "$(tail -n 1 "$work/device.log")"
check "no message is missing" grep -q '"missing": 0' "$work/device.log"

# Devices that stay away: their wills are published, each once, after the hold.
fleet away "$tier" --count "$few"
signal away USR2
begin=$(now_ms)
admin kick 127.0.0.0/8
check "the wills of $wills devices that stay away are published" wait_for $((hold + 5)) is away ".wills == $wills"
printf 'after %d ms\n%s\n' $(($(now_ms) - begin)) "$(report away)"
sleep 2
check "each once" is away ".wills == $wills"
stop away

# For comparison, restart HAProxy and NGINX.
cat "$work/listener.pem" "$work/listener.key" >"$work/both.pem"
cat >"$work/haproxy.cfg" <<CFG
defaults
    mode tcp
    timeout connect 5s
    timeout client 1h
    timeout server 1h
listen plain
    bind 127.0.0.31:1883
    bind 127.0.0.31:8883 ssl crt $work/both.pem
    balance leastconn
    server one 127.0.0.21:1883
    server two 127.0.0.22:1883
CFG
cat >"$work/nginx.conf" <<CFG
load_module /usr/lib/nginx/modules/ngx_stream_module.so;
daemon off;
pid $work/nginx.pid;
error_log stderr;
events {}
stream {
    upstream brokers { least_conn; server 127.0.0.21:1883; server 127.0.0.22:1883; }
    server {
        listen 127.0.0.32:1883;
        listen 127.0.0.32:8883 ssl;
        ssl_certificate $work/listener.pem;
        ssl_certificate_key $work/listener.key;
        proxy_timeout 1h;
        proxy_pass brokers;
    }
}
CFG
other() {
    case $1 in
    haproxy) start "$1" haproxy -db -f "$work/haproxy.cfg" ;;
    nginx) start "$1" nginx -p "$work" -c "$work/nginx.conf" ;;
    esac
    must "$1 listens" wait_for 10 listens "$2" 8883
}
for contender in "haproxy 127.0.0.31" "nginx 127.0.0.32"; do
    read -r name address <<<"$contender"
    other "$name" "$address"
    fleet "of-$name" "$address" --count "$few"
    stop "$name"
    other "$name" "$address"
    must "all are back" wait_for 30 is "of-$name" ".connected == $few"
    printf 'a restart of %s reports %s of %s devices with a will as offline\n' "$name" "$(report "of-$name" | jq .wills)" "$wills"
    stop "of-$name"
    stop "$name"
done
finish
