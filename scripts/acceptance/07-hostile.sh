#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_hostile.py: [TIDEGATE=path] scripts/acceptance/07-hostile.sh [--quick]
exec "$(dirname "$0")/run.sh" test_hostile.py "$@"
