#!/usr/bin/env bash
# Runs all acceptance tests: [TIDEGATE=path] [RELEASED=path] scripts/acceptance/all.sh [--quick] [OPTION OF PYTEST]...
#
# With --quick, several run at a time. Without it, they also take measurements, so they run one by one.
exec "$(dirname "$0")/run.sh" . --numprocesses=auto --maxschedchunk=1 "$@"
