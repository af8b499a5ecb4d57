#!/usr/bin/env bash
# Runs `tidegate level` on brokers at 150/150/0, again and again: scripts/level.sh [RUNS] [--jobs N]
#
# Exits with 0 if all runs end within 5 %, with 1 if one does not, and with 2 if a run has no result.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
launch level "$@"
