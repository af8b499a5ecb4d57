#!/usr/bin/env bash
# Measures how evenly connections are balanced, with real instances, fake brokers and clients. Draws a chart of each run.
#
#   scripts/fairness.sh [--quick] [--local] [--haproxy] [--out FOLDER] [RUN...]
#
# --local and --haproxy add the same runs with instances without a cluster, and with HAProxy (leastconn). RUN is a number
# from the list that --help prints. Runs in its own network namespace if permitted.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
launch_under_load experiments.fairness "$@"
