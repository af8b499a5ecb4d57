#!/usr/bin/env bash
# Upgrades a tier of three from another release to this one and back, one instance at a time: RELEASED=path/to/other/tidegate
#
# The instances have different numbers of clients. After each step, all of them have to report the same members, connections, drains and
# bans, and the brokers have to be balanced. Then scripts/testbed/releases.py goes the same way by takeovers, while wills are held.
set -euo pipefail
if [ ! -x "${RELEASED:-}" ]; then
    printf 'skipped: RELEASED names no binary of another release\n'
    exit 0
fi
RELEASED=$(realpath "$RELEASED")
export RELEASED
# shellcheck source=scripts/acceptance/lib.sh
. "$(dirname "$0")/lib.sh"

clients_of=(0 60 21 9) # by instance
"$RELEASED" keygen "$work/gossip.keys"
for last in 21 22 23; do
    start_fake "fake-$last" "127.0.0.$last:1883" serve
done

# ask INSTANCE COMMAND...: runs a command of this release, even if the instance runs the other one.
ask() { "$TIDEGATE" "${@:2}" --admin "http://127.0.0.1$1:9090"; }

# run_instance INSTANCE BINARY: stops the instance and its clients, and starts BINARY instead.
run_instance() {
    local number=$1 binary=$2 name
    for name in "clients-$number" "lb-$number"; do
        if [ -n "${pid_of[$name]:-}" ]; then stop "$name"; fi
    done
    rm -f "$work/clients-$number.log"
    cat >"$work/lb-$number.toml" <<TOML
instance = { name = "lb-$number", workers = 1 }
admin = { bind = "127.0.0.1$number:9090" }
log = { access = "off" }
drain = { delay = "0s", grace = "0s" }
cluster = { bind = "127.0.0.1$number:7946", seeds = ["127.0.0.11:7946", "127.0.0.12:7946", "127.0.0.13:7946"], keys_file = "gossip.keys" }
[[listeners]]
bind = "127.0.0.1$number:1883"
[pools.emqx]
endpoints = ["127.0.0.21:1883", "127.0.0.22:1883", "127.0.0.23:1883"]
health = { interval = "1s" }
TOML
    start "lb-$number" "$binary" run -c "$work/lb-$number.toml"
    must "lb-$number serves" wait_for 15 ask "$number" status
}

add_clients() {
    start "clients-$1" "${clients[@]}" idle --target "127.0.0.1$1:1883" --count "${clients_of[$1]}"
    must "lb-$1 has its clients" wait_for 30 grep -q ready "$work/clients-$1.log"
}

# picture INSTANCE: what all instances have to report alike: live members, connections on each broker, drains and bans.
picture() {
    ask "$1" members --json | jq -c '[.members[] | select(.state == "alive") | [.id, .connections]]'
    ask "$1" pools --json | jq -c '[.pools[0].endpoints[] | [.address, .cluster_connections]]'
    ask "$1" drains --json | jq -c '[.drains[] | [.order, .endpoint, .by]] | sort'
    ask "$1" bans --json | jq -c '[.bans[].cidr] | sort'
}
agree() {
    local first
    first=$(picture 1)
    [ "$(jq -s '.[0] | length' <<<"$first")" -eq 3 ] && [ "$first" = "$(picture 2)" ] && [ "$first" = "$(picture 3)" ] &&
        [ "$(jq -s '[.[1][][1]] | add' <<<"$first")" -eq 90 ] && [ "$(jq -s '.[3] | length' <<<"$first")" -eq "$bans" ]
}
# Drained brokers are ignored, because they keep their old connections.
level() { [ "$(ask 1 pools --json | jq '[.pools[0].endpoints[] | select(.drain | not) | .cluster_connections] | max - min')" -le 2 ]; }

# stage WHAT: checks that all instances report the same, and that the brokers are balanced.
stage() {
    check "$1: all three report the same" wait_for 15 agree
    check "$1: the brokers are balanced" wait_for 5 level
    ask 1 members
    picture 3
}

bans=0
for number in 1 2 3; do run_instance "$number" "$RELEASED"; done
for number in 1 2 3; do add_clients "$number"; done
stage "three of the other release"
ask 1 weight 127.0.0.23:1883 1 --reason "said to the other release"
for binary in "$TIDEGATE" "$RELEASED"; do
    for number in 1 2 3; do
        run_instance "$number" "$binary"
        add_clients "$number"
        bans=$((bans + 1))
        ask "$number" ban "192.0.2.$bans" --reason "said to lb-$number"
        stage "lb-$number runs $("$binary" version)"
    done
done
quiet() { ! grep -hE "cannot be a member|panicked" "$work"/lb-?.log; }
check "no instance logs an error" quiet

wills() (
    # shellcheck source=scripts/testbed/launch.sh
    . "$(dirname "$0")/../testbed/launch.sh"
    launch releases
)
check "held wills outlast the takeovers in both directions" wills
finish
