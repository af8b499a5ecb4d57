#!/usr/bin/env bash
# Plays seeded scripts of clients, faults and operators' actions behind tidegate and behind as many HAProxy, and compares the outcomes.
#
#   scripts/compare.sh [SEED | FIRST-LAST | hang]... [--seconds N] [--jobs N] [--print] [--control]
#   scripts/compare.sh closes [SEED | FIRST-LAST]... [--only KIND]... [--kinds N] [--jobs N] [--print]
#
# `hang` is a fixed script: one of three brokers hangs for 30 s under 50 new clients a second.
# The second form closes generated clients in each planned way, and checks the guarantees of docs/operations.md.
#
# Exits with 0 if no outcome is worse behind tidegate, with 1 if one is, and with 2 if a seed has no result. docs/why.md has the method.
set -euo pipefail
# shellcheck source=scripts/testbed/launch.sh
. "$(dirname "$0")/testbed/launch.sh"
if [ "${1-}" = closes ]; then
    launch closing "${@:2}"
fi
launch compare "$@"
