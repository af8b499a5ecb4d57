#!/usr/bin/env bash
# Connects all clients at once. Measures new connections per second on the brokers with `admission`, without it, and with HAProxy, or
# (--level) the balance afterwards. Runs in its own network namespace if permitted:
#   [TIDEGATE=path] scripts/storm.sh [--clients N] [--budget N]
#   [TIDEGATE=path] scripts/storm.sh --level [--over tls|websocket] [--clients N] [--rounds N]
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=scripts/experiment/namespace.sh
. "$here/experiment/namespace.sh"
exec python3 "$here/storm.py" "$@"
