#!/usr/bin/env bash
# Tests failures on a cluster of containers: ./scripts/test-cluster.sh [--binary FILE] [--keep] [SCENARIO ...]
#
# Builds the images without a registry, starts deploy/compose.test.yaml, runs the scenarios of
# scripts/testbed/containers/scenarios.py, prints a table and removes the containers. About 6 minutes. Needs a Docker engine,
# docker-compose or the compose plugin, and Debian's mosquitto and python3, whose files become images.
#
# --binary FILE  tests this binary; without it a static release is built
# --keep         leaves the cluster running when a scenario fails
# SCENARIO       only these, in their order; `--list` names them
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh
# shellcheck source=scripts/testbed/containers/images.sh
. scripts/testbed/containers/images.sh

binary=()
keep=no
scenarios=()
while [ $# -gt 0 ]; do
    case $1 in
    --binary) binary=(--binary "$2") && shift 2 ;;
    --keep) keep=yes && shift ;;
    --list) exec python3 -m testbed.containers.scenarios ;;
    -*) sed -n 2,10p "$0" >&2 && exit 64 ;;
    *) scenarios+=("$1") && shift ;;
    esac
done

docker info >/dev/null 2>&1 || { printf 'no Docker engine answers\n' >&2 && exit 1; }
need mosquitto=mosquitto /usr/bin/python3=python3
need_python
known=$(python3 -m testbed.containers.scenarios)
for scenario in "${scenarios[@]}"; do
    grep -qxF "$scenario" <<<"$known" || { printf 'no such scenario: %s\n' "$scenario" >&2 && exit 64; }
done
find_compose

state=$(mktemp -d)
export COMPOSE_PROJECT_NAME=tidegate-test COMPOSE_FILE=deploy/compose.test.yaml
export TIDEGATE_IMAGE=tidegate:test TIDEGATE_TEST_CONFIG=$state/config
# Removes the containers and volumes that scripts/testbed/containers/pods.py created.
remove_pods() {
    docker ps --all --quiet --filter label=tidegate-test-pod | xargs --no-run-if-empty docker rm --force >/dev/null 2>&1 || true
    docker volume ls --quiet --filter "name=$COMPOSE_PROJECT_NAME-lb-" | xargs --no-run-if-empty docker volume rm >/dev/null 2>&1 || true
}
# shellcheck disable=SC2317,SC2329 # Called by the trap.
finish() {
    local status=$?
    docker rm --force tidegate-test-clients >/dev/null 2>&1 || true
    if [ "$status" -ne 0 ] && [ "$keep" = yes ]; then
        printf 'kept: the containers of project %s, and %s\n' "$COMPOSE_PROJECT_NAME" "$state"
    else
        if [ "$status" -ne 0 ]; then
            $COMPOSE logs --no-color --tail 60 tidegate 2>/dev/null || true
            # Repeated at the end of the output.
            cat "$state/result" 2>/dev/null || true
        fi
        remove_pods
        $COMPOSE down --volumes --timeout 1 >/dev/null 2>&1 || true
        rm -rf "$state"
    fi
    section_end
}
trap finish EXIT

section "images"
./scripts/build-image.sh "${binary[@]}" --tag "$TIDEGATE_IMAGE"
broker_image "$state"
clients_image "$state"

section "cluster"
EMQX_COOKIE=unused EMQX_DASHBOARD_PASSWORD=unused GRAFANA_PASSWORD=unused $COMPOSE --file deploy/compose.yaml --profile observe config --quiet
mkdir -p "$TIDEGATE_TEST_CONFIG"
install -m 0644 scripts/testbed/containers/tidegate.toml "$TIDEGATE_TEST_CONFIG/tidegate.toml"
head -c 32 /dev/urandom | base64 >"$TIDEGATE_TEST_CONFIG/gossip.keys"
# The instances run as another user than this script; other users cannot open the folder above.
chmod 0644 "$TIDEGATE_TEST_CONFIG/gossip.keys"
chmod 0755 "$TIDEGATE_TEST_CONFIG"
remove_pods
$COMPOSE down --volumes --timeout 1 >/dev/null 2>&1 || true
up=$($COMPOSE up -d --scale broker=3 --scale tidegate=3 2>&1) || { printf '%s\n' "$up" >&2 && exit 1; }
docker create --interactive --name tidegate-test-clients --network "${COMPOSE_PROJECT_NAME}_front" tidegate-test-clients:latest >/dev/null
docker network connect "${COMPOSE_PROJECT_NAME}_back" tidegate-test-clients

section "scenarios"
# The table has a row for each test, so pytest's dots are removed.
SCENARIOS=${scenarios[*]} python3 -m pytest --quiet --capture=no \
    scripts/testbed/containers/test_scenarios.py | sed --unbuffered 's/^[.F]|/|/' | tee "$state/result"
