#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_mixed_tier.py: [TIDEGATE=path] scripts/acceptance/17-mixed-tier.sh [--quick]
exec "$(dirname "$0")/run.sh" test_mixed_tier.py "$@"
