#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_proxy_headers.py: [TIDEGATE=path] scripts/acceptance/06-proxy.sh [--quick]
exec "$(dirname "$0")/run.sh" test_proxy_headers.py "$@"
