#!/usr/bin/env bash
# Connects all clients at once. Measures new connections per second on the brokers with `admission`, without it, and with HAProxy, or
# (--level) the balance afterwards. Runs in its own network namespace if permitted:
#   [TIDEGATE=path] scripts/storm.sh [--clients N] [--budget N]
#   [TIDEGATE=path] scripts/storm.sh --level [--over tls|websocket] [--clients N] [--rounds N]
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
launch_under_load experiments.storm "$@"
