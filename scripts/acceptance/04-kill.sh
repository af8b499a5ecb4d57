#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_kill.py: [TIDEGATE=path] scripts/acceptance/04-kill.sh [--quick]
exec "$(dirname "$0")/run.sh" test_kill.py "$@"
