#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_hang.py: [TIDEGATE=path] scripts/acceptance/05-hang.sh [--quick]
exec "$(dirname "$0")/run.sh" test_hang.py "$@"
