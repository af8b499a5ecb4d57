#!/usr/bin/env bash
# Runs tests of scripts/testbed/acceptance: [TIDEGATE=path] scripts/acceptance/run.sh FILE [--quick] [OPTION OF PYTEST]...
#
# FILE is a name such as test_dns.py, or a dot for all. Without TIDEGATE, it tests a release build. LOADGEN is the example
# loadgen, by default that of the same build.
set -euo pipefail
# shellcheck source=scripts/lib.sh
. "$(dirname "$0")/../lib.sh"
tests=${1:?the first argument is a file of scripts/testbed/acceptance}
shift

need mosquitto=mosquitto mosquitto_pub=mosquitto-clients dnsmasq=dnsmasq-base haproxy=haproxy nginx=nginx openssl=openssl ip=iproute2 \
    nft=nftables setpriv=util-linux "$NGINX_STREAM=libnginx-mod-stream" "$FAKETIME=libfaketime"
if [[ " $* " != *" --quick "* ]]; then
    case $tests in . | test_websocket.py*) need chromium=chromium node=nodejs /usr/share/nodejs/mqtt=node-mqtt ;; esac
    case $tests in . | test_floating_address.py*) need keepalived=keepalived ;; esac
fi
need_python

if [ -z "${TIDEGATE:-}" ]; then
    (cd "$scripts_dir/.." && cargo build --release --locked --bin tidegate --example loadgen)
    TIDEGATE=$(cd "$scripts_dir/.." && realpath "${CARGO_TARGET_DIR:-target}/release/tidegate")
fi
TIDEGATE=$(realpath --canonicalize-existing "$TIDEGATE")
export TIDEGATE LOADGEN=${LOADGEN:-${TIDEGATE%/*}/examples/loadgen}

# A single file is run for what it shows.
if [ "$tests" != . ]; then set -- --verbose --capture=no "$@"; fi
exec python3 -m pytest "$scripts_dir/testbed/acceptance/$tests" "$@"
