#!/usr/bin/env bash
# Runs scripts/testbed/acceptance/test_mosquitto.py: [TIDEGATE=path] scripts/acceptance/02-mosquitto.sh [--quick]
exec "$(dirname "$0")/run.sh" test_mosquitto.py "$@"
