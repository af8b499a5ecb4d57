#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_upgrade.py: [TIDEGATE=path] scripts/acceptance/09-upgrade.sh [--quick]
exec "$(dirname "$0")/run.sh" test_upgrade.py "$@"
