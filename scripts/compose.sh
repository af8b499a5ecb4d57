#!/usr/bin/env bash
# Runs a test cluster in Docker Compose: three instances on fixed ports of loopback, in front of three brokers.
#
#   ./scripts/compose.sh up                  builds the images, starts the cluster and prints how to use it
#   ./scripts/compose.sh up --emqx           with EMQX's image instead of mosquitto
#   ./scripts/compose.sh up --binary FILE    with this binary instead of an unoptimised build
#   ./scripts/compose.sh brokers NUMBER      changes the number of brokers
#   ./scripts/compose.sh down                removes the cluster and its configuration; certificates and tokens stay
#
# Other commands go to Compose, such as `ps`, `logs`, `restart lb-1` or `exec lb-1 /tidegate pools`.
# Without Rust, the Dockerfile builds tidegate. RUST_IMAGE then replaces its base image.
set -euo pipefail
called_from=$PWD
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh
# shellcheck source=scripts/testbed/containers/images.sh
. scripts/testbed/containers/images.sh

PROJECT=tidegate-cluster
FILES=deploy/compose-cluster
# The files in FILES also name these two.
IMAGE=tidegate:cluster
STATE=target/compose
# Enough for three EMQX nodes to start and to join.
READY_SECONDS=180

fail() { printf '%s\n' "$*" >&2 && exit 1; }

usage() { sed -n '2,/^set /s/^# \?//p' scripts/compose.sh; }

misused() { usage >&2 && exit 64; }

find_engine() {
    docker info >/dev/null 2>&1 || fail 'no Docker engine answers: install or start Docker, and check that "docker info" works for this user'
    find_compose
}

compose() {
    local brokers=mosquitto
    [ ! -e "$STATE/emqx" ] || brokers=emqx
    # With this variable, all versions of Compose give the containers the same names.
    COMPOSE_COMPATIBILITY=true $COMPOSE --project-name "$PROJECT" --file "$FILES/instances.yaml" --file "$FILES/$brokers.yaml" "$@"
}

containers() { docker ps --all --quiet --filter "label=com.docker.compose.project=$PROJECT" "$@"; }

exists() { [ -n "$(containers)" ]; }

# Compose would only notice after the build, and leave half a cluster.
check_ports() {
    local port
    while read -r port; do
        # A socket that listens on 127.0.0.1 or on all addresses.
        if grep --quiet --no-messages --extended-regexp " (0+|0100007F):$(printf %04X "$port") 0+:0000 0A " /proc/net/tcp{,6}; then
            fail "port $port is in use: stop the program that listens there (ss -ltnp names it)"
        fi
    done < <(grep --only-matching '127\.0\.0\.1:[0-9]*' "$FILES/instances.yaml" | cut -d : -f 2)
}

# tidegate_image BINARY: builds the binary first if BINARY is empty.
tidegate_image() {
    if [ -n "$1" ]; then
        ./scripts/build-image.sh --binary "$1" --tag "$IMAGE" --no-sbom
    elif cargo --version >/dev/null 2>&1; then
        # With the demo's package, the libraries have the features of `cargo demo`, so the two share a build.
        CARGO_INCREMENTAL=0 cargo build --locked --no-default-features --package tidegate --package tidegate-demo --bin tidegate
        tidegate_image "${CARGO_TARGET_DIR:-target}/debug/tidegate"
    else
        printf 'Rust is not installed, so Docker builds tidegate from source\n'
        docker build --build-arg RUST_IMAGE --build-arg CARGO_FLAGS=--no-default-features --tag "$IMAGE" .
    fi
}

remove_configuration() { rm -rf "$STATE/config" "$STATE/emqx"; }

# prepare mosquitto|emqx
prepare() {
    remove_configuration
    # The containers run as other users, so what they mount is readable for all. Other users of the host cannot open STATE.
    install -d -m 0700 "$STATE"
    install -d -m 0755 "$STATE/config" "$STATE/secrets"
    need openssl=openssl
    ./scripts/gen-certs.sh --containers --directory "$STATE/secrets" >/dev/null
    if [ "$1" = emqx ]; then
        touch "$STATE/emqx"
        install -m 0644 deploy/compose/tidegate.toml "$STATE/config"
    else
        install -m 0644 "$FILES"/{tidegate.toml,mosquitto.conf} "$STATE/config"
        need mosquitto=mosquitto
        (umask 022 && broker_image "$STATE")
    fi
}

# lists_three INSTANCE COMMAND STATE: succeeds if the command's table has three rows in that state.
lists_three() { [ "$(docker exec "${PROJECT}_$1_1" /tidegate "$2" 2>/dev/null | grep --count "  $3  ")" = 3 ]; }

wait_until_ready() {
    local instance deadline=$((SECONDS + READY_SECONDS))
    printf 'waiting for the instances and brokers\n'
    for instance in lb-1 lb-2 lb-3; do
        until lists_three "$instance" members alive && lists_three "$instance" pools up; do
            if [ "$SECONDS" -ge "$deadline" ] || [ -n "$(containers --filter status=exited)" ]; then
                compose logs --tail 10 >&2
                fail 'the test cluster did not get ready; its logs are above, and "./scripts/compose.sh down" removes it'
            fi
            sleep 1
        done
    done
}

print_instructions() {
    cat <<END

The test cluster is up, on 127.0.0.1:

  INSTANCE  MQTT   TLS    STATUS PAGE
  lb-1      11881  18881  http://127.0.0.1:19091
  lb-2      11882  18882  http://127.0.0.1:19092
  lb-3      11883  18883  http://127.0.0.1:19093

The page asks for the token in $STATE/secrets/admin.token.

Connect with any MQTT client, such as those of the package mosquitto-clients:
  mosquitto_sub -h 127.0.0.1 -p 11881 -t 'demo/#' -v
  mosquitto_pub -h 127.0.0.1 -p 18882 --cafile $STATE/secrets/ca.crt -t demo/a -m hello
  ./scripts/compose.sh exec lb-2 /tidegate pools

Try three failures, and watch the page of lb-2. The second command ends each one.
1. An instance dies. The other two go on, and its clients return when it does.
  ./scripts/compose.sh kill lb-1
  ./scripts/compose.sh start lb-1
2. A broker dies. It leaves DNS and the page's table, and its clients reconnect to another broker.
  docker kill ${PROJECT}_broker_1
  docker start ${PROJECT}_broker_1
3. A broker hangs. It fails its health check and gets no new clients. Those that it has receive nothing meanwhile.
  docker pause ${PROJECT}_broker_2
  docker unpause ${PROJECT}_broker_2

Add a fourth broker:   ./scripts/compose.sh brokers 4
Edit and reload:       $STATE/config/tidegate.toml
                       ./scripts/compose.sh exec lb-2 /tidegate reload --all
Remove the cluster:    ./scripts/compose.sh down
END
}

up() {
    local binary="" brokers=mosquitto
    while [ $# -gt 0 ]; do
        case $1 in
        --binary)
            [ -n "${2-}" ] || misused
            binary=$(cd "$called_from" && realpath --canonicalize-missing "$2")
            [[ -f $binary && -x $binary ]] || fail "not an executable file: $2"
            shift
            ;;
        --emqx) brokers=emqx ;;
        # The cluster always runs in the background.
        -d | --detach) ;;
        *) misused ;;
        esac
        shift
    done
    find_engine
    ! exists || fail 'the test cluster exists already: "./scripts/compose.sh start" starts what has stopped, and "down" removes it'
    check_ports
    prepare "$brokers"
    tidegate_image "$binary"
    compose up --detach || { down && fail "Compose could not start the cluster; its error is above"; }
    wait_until_ready
    print_instructions
}

down() {
    # Compose 1 cannot stop a paused container.
    containers --filter status=paused | xargs --no-run-if-empty docker unpause >/dev/null
    compose down --volumes --remove-orphans --timeout 1 "$@"
    remove_configuration
}

# Without a cluster, Compose would create the mounted directories as root.
on_cluster() {
    find_engine
    exists || fail 'there is no test cluster: "./scripts/compose.sh up" starts it'
    compose "$@"
}

case ${1-} in
"") misused ;;
help | --help | -h) usage ;;
up) up "${@:2}" ;;
down)
    find_engine
    down "${@:2}"
    ;;
brokers)
    [[ $# -eq 2 && $2 =~ ^[0-9]+$ ]] || misused
    on_cluster up --detach --no-recreate --scale "broker=$2" broker
    ;;
exec)
    # Compose 1 demands a terminal, unless it is told that there is none.
    if [ -t 0 ] || [[ " $* " == *" -T "* ]]; then on_cluster "$@"; else on_cluster exec -T "${@:2}"; fi
    ;;
*) on_cluster "$@" ;;
esac
