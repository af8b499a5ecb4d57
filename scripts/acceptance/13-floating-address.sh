#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_floating_address.py: [TIDEGATE=path] scripts/acceptance/13-floating-address.sh [--quick]
exec "$(dirname "$0")/run.sh" test_floating_address.py "$@"
