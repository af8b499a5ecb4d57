# shellcheck shell=bash
# Sourced by the commands of this package after `set -euo pipefail`.

# shellcheck source=scripts/lib.sh
. "$(dirname "${BASH_SOURCE[0]}")/../lib.sh"

# launch MODULE ARGUMENT...: runs a module with the binary in TIDEGATE, by default a release build. Exits with 2 if a program is missing.
launch() {
    if [ -z "${TIDEGATE:-}" ]; then
        (cd "$scripts_dir/.." && cargo build --release --locked --bin tidegate) || exit 2
        export TIDEGATE=${CARGO_TARGET_DIR:-$scripts_dir/../target}/release/tidegate
    fi
    command -v "$TIDEGATE" >/dev/null || { printf 'missing: %s\n' "$TIDEGATE" >&2 && exit 2; }
    need haproxy=haproxy mosquitto=mosquitto python3=python3 ip=iproute2 nft=nftables openssl=openssl setpriv=util-linux || exit 2
    exec python3 -u -m "testbed.$1" "${@:2}"
}
