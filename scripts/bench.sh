#!/bin/sh
# Runs the benchmark. `scripts/testbed.sh help bench` lists its options.
exec "$(dirname "$0")/testbed.sh" bench "$@"
