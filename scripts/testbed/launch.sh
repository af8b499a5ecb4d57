# shellcheck shell=bash
# Sourced by the commands of this package after `set -euo pipefail`.

# launch MODULE ARGUMENT...: runs a module with the binary in TIDEGATE, by default a release build. Exits with 2 if a program is missing.
launch() {
    local scripts program
    scripts=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
    export PATH=$PATH:/usr/sbin:/sbin
    if [ -z "${TIDEGATE:-}" ]; then
        (cd "$scripts/.." && cargo build --release --locked --bin tidegate) || exit 2
        export TIDEGATE=${CARGO_TARGET_DIR:-$scripts/../target}/release/tidegate
    fi
    for program in "$TIDEGATE" haproxy mosquitto python3 ip nft openssl setpriv unshare; do
        command -v "$program" >/dev/null || {
            printf 'missing: %s\n' "$program" >&2
            exit 2
        }
    done
    PYTHONPATH=$scripts exec python3 -B -u -m "testbed.$1" "${@:2}"
}
