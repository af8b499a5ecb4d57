#!/usr/bin/env bash
# Upgrades the process ten times while clients connect and send messages. No client may be refused or disconnected, and no message
# lost. Connections without TLS move to the new process, so the old processes end. Then failed upgrades: an invalid configuration,
# another instance name, and a new process that is killed. The running process has to keep serving.
set -euo pipefail
# shellcheck source=scripts/acceptance/lib.sh
. "$(dirname "$0")/lib.sh"

count=2000 framed=100 rate=200 seconds=15
if [ "$QUICK" = yes ]; then count=200 framed=20 rate=50 seconds=12; fi
make_certs
for last in 21 22; do
    start_mosquitto "mosquitto-$last" "127.0.0.$last" 1883
done
"$TIDEGATE" keygen "$work/gossip.keys"
configuration() {
    cat <<TOML
[instance]
name = "lb"
workers = 2
handover = "$work/lb.sock"
handover_drain = "0s"
[admin]
bind = "$ADMIN"
[log]
access = "errors"
[cluster]
bind = "127.0.0.10:7946"
keys_file = "gossip.keys"
[[listeners]]
name = "mqtt"
bind = "127.0.0.10:1883"
pool = "emqx"
[[listeners]]
name = "mqtts"
bind = "127.0.0.10:8883"
pool = "emqx"
tls = { cert = "listener.pem", key = "listener.key" }
[[listeners]]
name = "ws"
bind = "127.0.0.10:8083"
protocol = "mqtt-ws"
pool = "emqx"
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883"]
health = { interval = "1s" }
TOML
}

ready() { grep -q ready "$work/$1.log"; }
ended() { grep -q "$2" "$work/$1.log"; }
report() { tail -n 1 "$work/$1.log"; }
is_refused() { ! "$TIDEGATE" run -c "$work/$1.toml" >"$work/$1.log" 2>&1 && grep -q "$2" "$work/$1.log"; }
serves() { grep -q ' started instance' "$work/$1.log"; }

# Another member reads the connection count of the tier every 50 ms until SIGTERM. Then it prints the lowest and the highest count that
# lasted for three samples. Shorter changes are ignored: both processes report a connection that moves, and not at the same moment.
cat >"$work/witness.toml" <<TOML
[instance]
name = "witness"
[admin]
bind = "127.0.0.11:9090"
[cluster]
bind = "127.0.0.11:7946"
seeds = ["127.0.0.10:7946"]
keys_file = "gossip.keys"
[[listeners]]
bind = "127.0.0.11:1883"
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883"]
TOML
cat >"$work/count.py" <<'PYTHON'
import json, signal, sys, time, urllib.request
counts, stop = [], []
signal.signal(signal.SIGTERM, lambda *_: stop.append(True))
while not stop:
    members = json.load(urllib.request.urlopen("http://127.0.0.11:9090/api/v1/members", timeout=5))["members"]
    counts.append(sum(member["connections"] for member in members))
    time.sleep(0.05)
lasting = list(zip(counts, counts[1:], counts[2:]))
print(min(map(max, lasting)), max(map(min, lasting)), len(counts))
PYTHON

configuration | start_tidegate
start witness "$TIDEGATE" run -c "$work/witness.toml"
must "endpoints are up" wait_for 10 all_up 2
start plain "${clients[@]}" talk --target 127.0.0.10:1883 --count $((count / 2))
start secured "${clients[@]}" talk --target 127.0.0.10:8883 --ca "$work/ca.pem" --sni localhost --count $((count / 2))
start framed "${clients[@]}" talk --target 127.0.0.10:8083 --ws /mqtt --count $framed
must "those with a WebSocket, too" wait_for 120 ready framed
must "the clients talk" wait_for 120 ready plain
must "those with TLS, too" wait_for 120 ready secured
start coming "${clients[@]}" rate --target 127.0.0.10:1883 --rate "$rate" --seconds "$seconds" --hold 1
start coming-tls "${clients[@]}" rate --target 127.0.0.10:8883 --ca "$work/ca.pem" --sni localhost --rate $((rate / 10)) \
    --seconds "$seconds" --hold 1

sleep 1.5
start counting python3 "$work/count.py"
took=0
for number in $(seq 1 10); do
    begin=$(now_ms)
    start "follower-$number" "$TIDEGATE" run -c "$work/tidegate.toml"
    if wait_for 15 serves "follower-$number"; then took=$((took + $(now_ms) - begin)); else break; fi
    sleep 0.5
done
check "ten upgrades, $((took / 10)) ms each" serves follower-10
for name in coming coming-tls; do
    must "$name ends" wait_for 60 ended "$name" connected
    check "no client was refused ($name): $(report "$name")" grep -q '"failed": 0, "why": {}, "lost": 0' "$work/$name.log"
done

signal counting TERM
must "it has counted" wait_for 10 test -s "$work/counting.log"
read -r least most samples <"$work/counting.log"
# New clients stay for a second, so there are up to `rate` of them.
check "the tier counted $least to $most connections in $samples samples: each of them once" \
    test "$least" -ge $((count + framed)) -a "$most" -le $((count + framed + rate * 3 / 2))

between_ended() {
    local number
    for number in $(seq 1 9); do
        if kill -0 "${pid_of[follower-$number]}" 2>/dev/null; then return 1; fi
    done
}
has() { [ "$("$TIDEGATE" clients --admin "http://$ADMIN" --listener "$1" --limit 10000 --json | jq '.clients | length')" -eq "$2" ]; }
check "the nine processes before the last one have ended" wait_for 20 between_ended
check "the last one has all MQTT connections without TLS" has mqtt $((count / 2))
check "and all WebSocket connections" has ws "$framed"
# A process that started without the history would have only one point for each full ten seconds of its own uptime.
has_history() {
    local steps uptime
    steps=$(api '/api/v1/history?span=10m&points=60' | jq '[.instances[0].connections[] | values] | length')
    uptime=$(api /api/v1/status | jq .uptime_s)
    [ "$steps" -gt $((uptime / 10)) ]
}
check "and the history of the others" has_history

# Upgrades that fail.
configuration | sed 's/pool = "emqx"/pool = "emq"/' >"$work/wrong.toml"
check "a new process with an invalid configuration does not start" is_refused wrong "no such pool"
sed "s/^name = .lb.$/name = 'other'/" "$work/tidegate.toml" >"$work/other.toml"
check "a new process with another instance name is refused" is_refused other "with the same name"
# killed_after SECONDS: kills a new process after that time. Succeeds if the running process still serves.
killed_after() {
    local victim
    "$TIDEGATE" run -c "$work/tidegate.toml" >>"$work/killed.log" 2>&1 &
    victim=$!
    sleep "$1"
    kill -KILL "$victim" 2>/dev/null || true
    wait "$victim" 2>/dev/null || true
    wait_for 2 api /healthz
}
for after in 0.005 0.01 0.02 0.03; do
    check "a new process is killed after $after s: the old one keeps serving" killed_after "$after"
done

for name in plain framed secured; do
    signal "$name" TERM
    must "$name ends" wait_for 30 ended "$name" "done"
    check "no client was disconnected, no message is missing ($name): $(report "$name")" \
        grep -qE '"lost": 0, "sent": [1-9][0-9]*, "missing": 0' "$work/$name.log"
done

# If the new process is killed after it has taken over, its connections are lost, and the next process can start normally.
must "a new process is killed after it has taken over" eval '! killed_after 1'
start last "$TIDEGATE" run -c "$work/tidegate.toml"
check "the next process serves" wait_for 10 serves last
finish
