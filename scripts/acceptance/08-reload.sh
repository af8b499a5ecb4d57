#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_reload.py: [TIDEGATE=path] scripts/acceptance/08-reload.sh [--quick]
exec "$(dirname "$0")/run.sh" test_reload.py "$@"
