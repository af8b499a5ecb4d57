#!/usr/bin/env bash
# Checks the files in deploy/ without deploying them: ./scripts/deploy/check-deploy.sh [--binary FILE]
#
# Checks the alert rules and the dashboard's queries with promtool, the dashboard against Grafana's types, and the compose files with
# docker-compose 1.29 and against the Compose specification. Renders the Helm chart and the kustomize files, and compares the results with
# the Kubernetes API schemas and with each other and the last release. Runs `tidegate check` on each embedded configuration.
# Its tools go into target/tools.
#
# --binary FILE  uses this tidegate [default: the debug build]
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh

binary=""
while [ $# -gt 0 ]; do
    case $1 in
    --binary) binary=$(realpath "$2") && shift 2 ;;
    *) sed -n 2,9p "$0" >&2 && exit 64 ;;
    esac
done
if [ -z "$binary" ]; then
    cargo build --locked --bin tidegate
    binary=$(realpath "${CARGO_TARGET_DIR:-target}/debug/tidegate")
fi

need promtool=prometheus docker-compose=docker-compose python3=python3 openssl=openssl
(cd deploy/prometheus && promtool check rules rules.yml && promtool test rules ./*.test.yml && promtool check config --syntax-only prometheus.yml)

# Only the owner may read the keys, unless containers need them.
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
install -D scripts/gen-certs.sh "$copy/scripts/gen-certs.sh"
for wanted in 600 "644 --containers"; do
    # shellcheck disable=SC2086 # A mode and an optional flag.
    set -- $wanted
    "$copy/scripts/gen-certs.sh" "${@:2}" >/dev/null
    modes=$(cd "$copy/deploy/secrets" && stat -c %a server.key gossip.keys admin.token | sort -u)
    [ "$modes" = "$1" ] || { echo "gen-certs.sh ${*:2}: keys have mode $modes and not $1" >&2 && exit 1; }
done
[ "$(stat -c %a "$copy/deploy/.env")" = 600 ] || { echo "gen-certs.sh: other users can read the passwords" >&2 && exit 1; }
# deploy/compose.yaml has no passwords of its own.
set -a
# shellcheck disable=SC1091 # The script has just written it.
. "$copy/deploy/.env"
set +a

for files in compose.yaml "compose.yaml --file compose.emqx.yaml" deploy/compose.yaml "deploy/compose.yaml --profile observe" \
    deploy/compose.test.yaml "deploy/compose.yaml --file deploy/compose.test.yaml"; do
    # shellcheck disable=SC2086 # Word splitting is intended.
    docker-compose --file $files config --quiet
    printf 'docker-compose %s: %s\n' "$(docker-compose version --short)" "$files"
    if docker compose version >/dev/null 2>&1; then
        # shellcheck disable=SC2086 # As above.
        docker compose --file $files config --quiet
        printf 'docker compose %s: %s\n' "$(docker compose version --short)" "$files"
    fi
done

need_python scripts/deploy/requirements.txt
python3 scripts/deploy/dashboard.py
python3 scripts/deploy/queries.py
[ -n "$(./scripts/package/build-released.sh --source)" ] ||
    skip_unavoidably "the values of the last release's chart" "git is missing, or this clone lacks that commit"
python3 scripts/deploy/check.py "$binary" "$TIDEGATE_TOOLS/venv/bin/kubectl"
