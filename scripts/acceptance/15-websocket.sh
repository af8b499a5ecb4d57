#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_websocket.py: [TIDEGATE=path] scripts/acceptance/15-websocket.sh [--quick]
exec "$(dirname "$0")/run.sh" test_websocket.py "$@"
