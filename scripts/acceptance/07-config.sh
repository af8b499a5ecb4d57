#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_check.py: [TIDEGATE=path] scripts/acceptance/07-config.sh [--quick]
exec "$(dirname "$0")/run.sh" test_check.py "$@"
