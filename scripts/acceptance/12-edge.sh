#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_edge.py: [TIDEGATE=path] scripts/acceptance/12-edge.sh [--quick]
exec "$(dirname "$0")/run.sh" test_edge.py "$@"
