#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_planned_changes.py: [TIDEGATE=path] scripts/acceptance/18-planned-changes.sh [--quick]
exec "$(dirname "$0")/run.sh" test_planned_changes.py "$@"
