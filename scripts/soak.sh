#!/usr/bin/env bash
# Plays seeded faults and planned closes against a tier with many kinds of clients, for an hour or for SECONDS.
#
#   scripts/soak.sh [SECONDS] [--seed N] [--clients N] [--only FAULT]...
#
# After each round of faults, the invariants in testbed/invariants.py have to hold. At the end, memory, descriptors and threads have to be
# what they were. Exits with 0 if there was no violation, with 1 if there was one, and with 2 if the run has no result.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
launch nemesis "$@"
