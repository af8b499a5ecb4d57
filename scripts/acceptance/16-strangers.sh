#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_strangers.py: [TIDEGATE=path] scripts/acceptance/16-strangers.sh [--quick]
exec "$(dirname "$0")/run.sh" test_strangers.py "$@"
