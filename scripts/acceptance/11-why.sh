#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_why.py: [TIDEGATE=path] scripts/acceptance/11-why.sh [--quick]
exec "$(dirname "$0")/run.sh" test_why.py "$@"
