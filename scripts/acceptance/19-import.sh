#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_import.py: [TIDEGATE=path] scripts/acceptance/19-import.sh [--quick]
exec "$(dirname "$0")/run.sh" test_import.py "$@"
