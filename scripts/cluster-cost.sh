#!/usr/bin/env bash
# Measures the cost of clustering: CPU and bytes per instance, and the age of records.
#   scripts/cluster-cost.sh [--quick] [--members N]... [--changes N]...
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
# shellcheck source=scripts/experiment/namespace.sh
. "$here/experiment/namespace.sh"
exec python3 "$here/cluster_cost.py" "$@"
