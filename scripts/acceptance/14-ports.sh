#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_ports.py: [TIDEGATE=path] scripts/acceptance/14-ports.sh [--quick]
exec "$(dirname "$0")/run.sh" test_ports.py "$@"
