#!/usr/bin/env bash
# Runs the test cluster of compose.yaml in the background. Unlike `docker compose up`, it also works without a registry.
#
#   ./scripts/compose.sh up                  builds the image, starts the cluster and prints how to use it
#   ./scripts/compose.sh up --emqx           with EMQX's image instead of mosquitto
#   ./scripts/compose.sh up --binary FILE    with this Linux binary instead of an unoptimised build
#   ./scripts/compose.sh brokers NUMBER      changes the number of brokers
#   ./scripts/compose.sh down                removes the cluster; certificates and tokens stay, unless you add --volumes
#
# Other commands go to Compose, such as `ps`, `logs`, `restart lb-1` or `exec lb-1 /tidegate pools`.
# If an image cannot be pulled, this machine's Rust and mosquitto take its place. That needs Linux with GNU tools.
set -euo pipefail
called_from=$PWD
cd "$(dirname "$0")/.."

STATE=target/compose
MOSQUITTO=eclipse-mosquitto:2
# With COMPOSE_COMPATIBILITY, all versions of Compose give the containers the same names.
export COMPOSE_PROJECT_NAME=tidegate-cluster COMPOSE_COMPATIBILITY=true GUIDE_COMPOSE=./scripts/compose.sh GUIDE_CA_FILE=$STATE/secrets/ca.crt
LABEL=label=com.docker.compose.project=$COMPOSE_PROJECT_NAME

fail() { printf '%s\n' "$*" >&2 && exit 1; }

usage() { sed -n '2,/^set /s/^# \{0,1\}//p' scripts/compose.sh; }

misused() { usage >&2 && exit 64; }

# Only for what the machine lacks, because these functions need GNU tools.
load_fallbacks() {
    # shellcheck source=scripts/lib/common.sh
    . scripts/lib/common.sh
    # shellcheck source=scripts/testbed/containers/images.sh
    . scripts/testbed/containers/images.sh
}

find_engine() {
    docker info >/dev/null 2>&1 || fail 'no Docker engine answers: install or start Docker, and check that "docker info" works for this user'
    [ -z "${COMPOSE-}" ] || return 0
    for COMPOSE in "docker compose" docker-compose; do
        if $COMPOSE version >/dev/null 2>&1; then return; fi
    done
    load_fallbacks
    need docker-compose=docker-compose
}

has_image() { docker image inspect "$1" >/dev/null 2>&1; }

can_get_image() { has_image "$1" || docker pull "$1"; }

compose() {
    local files=(--file compose.yaml) mosquitto=$MOSQUITTO
    [ ! -e "$STATE/emqx" ] || files+=(--file compose.emqx.yaml)
    has_image "$mosquitto" || mosquitto=tidegate-test-mosquitto
    MOSQUITTO_IMAGE=${MOSQUITTO_IMAGE:-$mosquitto} $COMPOSE "${files[@]}" "$@"
}

containers() { docker ps --all --quiet --filter "$LABEL"; }

# Compose would only notice after the build, and leave half a cluster.
check_ports() {
    local port
    sed -n 's/^ *ports://p' compose.yaml | grep -o '\.1:[0-9]*' | cut -d : -f 2 | while read -r port; do
        if (: <"/dev/tcp/127.0.0.1/$port") 2>/dev/null; then fail "port $port is in use: stop the program that listens there"; fi
    done
}

# build_images BINARY: builds the binary first if BINARY is empty.
build_images() {
    local binary=$1
    if [ -z "${MOSQUITTO_IMAGE-}" ] && ! can_get_image "$MOSQUITTO"; then
        printf "%s cannot be pulled, so this machine's mosquitto takes its place\n" "$MOSQUITTO"
        (load_fallbacks && umask 022 && mosquitto_image "$STATE")
    fi
    if [ -z "$binary" ] && can_get_image "${RUST_IMAGE:-rust:1-bookworm}"; then
        compose build secrets
        return
    elif [ -z "$binary" ]; then
        cargo --version >/dev/null 2>&1 || fail 'the image of Rust cannot be pulled: install Rust, or use --binary'
        # With the demo's package, the libraries have the features of `cargo demo`, so the two share a build.
        CARGO_INCREMENTAL=0 cargo build --locked --no-default-features --package tidegate --package tidegate-demo --bin tidegate
        binary=${CARGO_TARGET_DIR:-target}/debug/tidegate
    fi
    ./scripts/build-image.sh --binary "$binary" --tag tidegate:cluster --no-sbom
}

up() {
    local binary="" emqx=no
    while [ $# -gt 0 ]; do
        case $1 in
        --binary)
            [ -n "${2-}" ] || misused
            if [[ $2 == /* ]]; then binary=$2; else binary=$called_from/$2; fi
            [[ -f $binary && -x $binary ]] || fail "not an executable file: $2"
            shift
            ;;
        --emqx) emqx=yes ;;
        # The cluster always runs in the background.
        -d | --detach) ;;
        *) misused ;;
        esac
        shift
    done
    find_engine
    [ -n "$(containers)" ] || check_ports
    # Other users of the host cannot open STATE, which gets a copy of the secrets.
    mkdir -p "$STATE"
    chmod 0700 "$STATE"
    if [ "$emqx" = yes ]; then touch "$STATE/emqx"; else rm -f "$STATE/emqx"; fi
    build_images "$binary"
    if ! compose up --detach --remove-orphans; then
        compose logs --tail 10 >&2
        fail 'the test cluster did not get ready; its logs are above, and "./scripts/compose.sh down" removes it'
    fi
    rm -rf "$STATE/secrets"
    docker cp "${COMPOSE_PROJECT_NAME}_lb-1_1:/run/secrets" "$STATE/secrets"
    local guide=${COMPOSE_PROJECT_NAME}_guide_1
    docker logs --since "$(docker inspect --format '{{.State.StartedAt}}' "$guide")" "$guide"
}

down() {
    local name
    # Compose would wait for the instances' drains, and version 1 cannot stop a paused container.
    for name in $(containers); do docker rm --force --volumes "$name" >/dev/null; done
    compose down --remove-orphans "$@"
    for name in $(docker volume ls --quiet --filter "$LABEL"); do
        [ "$name" = "${COMPOSE_PROJECT_NAME}_secrets" ] || docker volume rm "$name" >/dev/null
    done
    rm -f "$STATE/emqx"
}

on_cluster() {
    find_engine
    [ -n "$(containers)" ] || fail 'there is no test cluster: "./scripts/compose.sh up" starts it'
    compose "$@"
}

brokers() {
    [[ $# -eq 1 && $1 =~ ^(0|[1-9][0-9]*)$ ]] || misused
    [[ $1 -le 3 || ! -e $STATE/emqx ]] || fail 'each EMQX node needs a fixed name: for more than three, add services to compose.emqx.yaml'
    on_cluster up --detach --no-recreate --no-deps --scale "broker-1=$(($1 >= 1))" --scale "broker-2=$(($1 >= 2))" \
        --scale "broker-3=$(($1 >= 3))" --scale "extra-broker=$(($1 > 3 ? $1 - 3 : 0))" broker-1 broker-2 broker-3 extra-broker
}

case ${1-} in
"") misused ;;
help | --help | -h) usage ;;
up | brokers) "$@" ;;
down)
    find_engine
    "$@"
    ;;
exec)
    # Compose 1 demands a terminal, unless it is told that there is none.
    if [ -t 0 ] || [[ " $* " == *" -T "* ]]; then on_cluster "$@"; else on_cluster exec -T "${@:2}"; fi
    ;;
*) on_cluster "$@" ;;
esac
