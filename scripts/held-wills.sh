#!/usr/bin/env bash
# Measures what held wills cost other clients, against as many idle connections: scripts/held-wills.sh [--wills N] [--rounds N] [--control]
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
launch held_wills "$@"
