#!/usr/bin/env bash
# Measures the cost of a connection, a message and a byte, beside HAProxy, NGINX, a minimal forwarder, and Envoy if it is on the PATH.
#   scripts/bench.sh                       the published rows: 14 minutes. docs/performance.md has the method
#   scripts/bench.sh --only 'qos1-tls*'    selected rows; --list prints their names, also of those that are not published
#   scripts/bench.sh --quick               one round, as a smoke test
#   scripts/bench.sh --agree ONE OTHER     compares the results in two folders
#   scripts/bench.sh --publish             writes the results into docs/performance.md and README.md, unless they contradict themselves
# TIDEGATE is the binary to measure, by default this checkout built as it ships (profile `dist`). TIDEGATE_B is a second binary to compare
# it with: --contenders tidegate,tidegate-b. Results are stored per row in --out (target/bench). A run replaces only the rows that it
# measures; table.md and results.json contain all rows.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
# These options measure nothing, so they need no build.
case " $* " in *" --publish "* | *" --list "* | *" --agree "* | *" --help "*) exec python3 -m testbed.bench.run "$@" ;; esac
need nginx=nginx "$NGINX_STREAM=libnginx-mod-stream" strace=strace
if [ -z "${TIDEGATE:-}" ]; then
    (cd "$scripts_dir/.." && cargo build --profile dist --locked --quiet --bin tidegate)
    export TIDEGATE=$target_dir/dist/tidegate
fi
if [ -z "${LOADGEN:-}" ]; then
    # It contains the floor, which has to be optimised as tidegate is.
    (cd "$scripts_dir/.." && cargo build --profile dist --locked --quiet --example loadgen)
    export LOADGEN=$target_dir/dist/examples/loadgen
fi
# Tens of thousands of short connections leave as many sockets in TIME_WAIT, and the search for a free port would then dominate the cost of
# a connect. The kernel keeps no more than this many.
SYSCTLS=net.ipv4.tcp_max_tw_buckets=4096 launch_under_load bench.run "$@"
