#!/usr/bin/env bash
# Runs generated configurations in HAProxy and NGINX, and in tidegate after `tidegate import`, and sends the same clients to both.
#
#   scripts/imports.sh [SEED | FIRST-LAST]... [--only haproxy | nginx | emqx] [--jobs N] [--print]
#
# Exits with 1 if tidegate serves a client that the original refuses, or differs without a TODO, and with 2 if there is no result.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
need nginx=nginx "$NGINX_STREAM=libnginx-mod-stream" || exit 2
launch imports.compare "$@"
