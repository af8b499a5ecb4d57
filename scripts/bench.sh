#!/usr/bin/env bash
# Measures the CPU and memory cost of a connection, a message and a byte, compared with HAProxy and NGINX. Each has one worker.
#   scripts/bench.sh                       all rows, three rounds: about 45 minutes
#   scripts/bench.sh --acceptance          the rows that have a target
#   scripts/bench.sh --only 'qos1-tls*'    selected rows; --list prints their names
#   scripts/bench.sh --quick               one short round, as a smoke test
#   scripts/bench.sh --scale               how the cost grows with connections, endpoints and members
#   scripts/bench.sh --publish             writes the results into docs/performance.md and README.md
# TIDEGATE is the binary to measure, by default this checkout built as it ships (profile `dist`). TIDEGATE_B is a second binary to compare
# it with: --contenders tidegate,tidegate-b. Results are stored per row in --out (target/bench). A run replaces only the rows that it
# measures; table.md and results.json contain all rows.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=scripts/lib.sh
. "$here/lib.sh"
# These two options measure nothing, so they need no build.
case " $* " in *" --publish "* | *" --list "*) exec python3 "$here/bench/run.py" "$@" ;; esac
if [ -z "${TIDEGATE_NAMESPACE:-}" ]; then
    need haproxy=haproxy nginx=nginx "$NGINX_STREAM=libnginx-mod-stream" ip=iproute2 openssl=openssl python3=python3 strace=strace
    # Build separately, because a joint build would enable features in the binary that only the examples need.
    cd "$here/.."
    if [ -z "${TIDEGATE:-}" ]; then
        cargo build --profile dist --locked --quiet --bin tidegate
        TIDEGATE=$(realpath "${CARGO_TARGET_DIR:-target}")/dist/tidegate
    fi
    [ -n "${LOADGEN:-}" ] || cargo build --release --locked --quiet --example loadgen
    cd "$OLDPWD"
fi
# shellcheck source=scripts/experiment/namespace.sh
. "$here/experiment/namespace.sh"
# Tens of thousands of short connections leave as many sockets in TIME_WAIT, and the search for a free port would then dominate the cost of
# a connect. The kernel keeps no more than this many.
sysctl -qw net.ipv4.tcp_max_tw_buckets=4096 2>/dev/null || true
exec python3 "$here/bench/run.py" "$@"
