#!/usr/bin/env bash
# Opens more connections to one broker than one source address has ports. Two source_addresses are used until both have no free port.
set -euo pipefail
# shellcheck source=scripts/acceptance/lib.sh
. "$(dirname "$0")/lib.sh"

if [ -z "${TIDEGATE_NAMESPACE:-}" ]; then
    # The port range can only be changed in a private network namespace.
    printf 'left out without a network namespace\n'
    exit 0
fi
LOADGEN=${LOADGEN:-$(dirname "$TIDEGATE")/examples/loadgen}
if [ ! -x "$LOADGEN" ]; then
    (cd "$repository" && cargo build --release --locked --example loadgen)
    LOADGEN=${CARGO_TARGET_DIR:-$repository/target}/release/examples/loadgen
fi
if [ "$QUICK" = yes ]; then crowd=370; else crowd=70000; fi
# Each connection needs two descriptors. A lower limit of the host reduces the number of clients.
ulimit -n $((2 * crowd + 4096)) 2>/dev/null || true
descriptors=$(ulimit -n)
if [ "$crowd" -gt $(((descriptors - 4096) / 2)) ]; then
    crowd=$(((descriptors - 4096) / 2))
fi
ports=$((crowd / 2 + crowd / 24))
sysctl -qw net.ipv4.ip_local_port_range="20000 $((20000 + ports - 1))"

# talk NAME WORD...: starts loadgen, which reads commands from the pipe $work/NAME.in.
talk() {
    local name=$1
    shift
    mkfifo "$work/$name.in"
    # shellcheck disable=SC2034 # only keeps the pipe open
    exec {input}<>"$work/$name.in"
    # shellcheck disable=SC2016 # for the inner shell
    start "$name" bash -c 'exec "${@:2}" <"$1"' talk "$work/$name.in" "$LOADGEN" "$@"
}
talk broker broker 127.0.0.11:1883
must "the broker listens" wait_for 5 listens 127.0.0.11 1883
talk crowd clients
start_tidegate <<TOML
[admin]
bind = "$ADMIN"
[log]
access = "off"
[[listeners]]
bind = "0.0.0.0:1884"
[pools.brokers]
endpoints = ["127.0.0.11:1883"]
source_addresses = ["127.0.0.21", "127.0.0.22"]
join_rate = 1000000
health = { interval = "10s" }
TOML
must "the broker is up" wait_for 5 all_up 1

# The clients need ports as well. With four target addresses, each port can be used four times.
printf 'targets 127.0.0.31:1884 127.0.0.32:1884 127.0.0.33:1884 127.0.0.34:1884\nopen %d 4000\n' "$crowd" >"$work/crowd.in"
must "all clients have an answer" wait_for 90 grep -q '^open ' "$work/crowd.log"
check "$crowd clients on one broker: $(grep '^open ' "$work/crowd.log")" grep -q "ok=$crowd failed=0" "$work/crowd.log"
for address in 127.0.0.21 127.0.0.22; do
    count=$(ss -Htn state established "src $address and dport = :1883" | wc -l)
    check "$count of them from $address" test "$((count - crowd / 2))" -ge -8 -a "$((count - crowd / 2))" -le 8
done
free=$(metric tidegate_endpoint_source_ports_free)
check "the metric shows $free free ports" test "$((2 * ports - crowd - free))" -ge 0 -a "$((2 * ports - crowd - free))" -le 20
check "the alert TidegateSourcePorts would fire" test "$((5 * free))" -lt "$(metric tidegate_local_ports)"

# More clients than free ports.
printf 'open %d 1000\n' "$((2 * ports - crowd + 50))" >"$work/crowd.in"
must "all of the others have an answer" wait_for 60 sh -c "[ \"\$(grep -c '^open ' '$work/crowd.log')\" = 2 ]"
check "without a port a client is refused: $(tail -n 1 "$work/crowd.log")" test "$(connections_are "$crowd" && echo all)" != all
check "and the broker stays up" endpoint_is 127.0.0.11:1883 '.state == "up"'
finish
