#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_clusters.py: [TIDEGATE=path] scripts/acceptance/20-clusters.sh [--quick]
exec "$(dirname "$0")/run.sh" test_clusters.py "$@"
