#!/usr/bin/env bash
# Measures the cost of clustering: CPU and bytes per instance, and the age of records.
#   scripts/cluster-cost.sh [--quick] [--members N]... [--changes N]...
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
launch_under_load experiments.cluster_cost "$@"
