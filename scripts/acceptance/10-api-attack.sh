#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_admin_api.py: [TIDEGATE=path] scripts/acceptance/10-api-attack.sh [--quick]
exec "$(dirname "$0")/run.sh" test_admin_api.py "$@"
