#!/usr/bin/env bash
# Runs all acceptance scripts: [TIDEGATE=path] scripts/acceptance/all.sh [--quick]
#
# With --quick, several scripts run in parallel, each in its own network namespace, because they mostly wait. Without it, they also take
# measurements, so they run one at a time.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
logs=$(mktemp -d)
# On an interrupt, print the output of the scripts that were still running.
trap 'cat "$logs"/*.log 2>/dev/null || true; rm -rf "$logs"' EXIT
at_once=1
order=()
if [ "${1-}" = --quick ] && { unshare --net true || unshare --user --map-root-user --net true; } 2>/dev/null; then
    at_once=$(($(nproc) + 1))
    # The last scripts take longest, so they start first.
    order=(--reverse)
fi

# run LOGS AT_ONCE SCRIPT ARGUMENT...: runs one script. In a parallel run, its output is printed in one piece when it ends.
run() {
    local logs=$1 at_once=$2 name start=$SECONDS
    name=$(basename "$3")
    shift 2
    printf '\n-- %s\n' "$name"
    if [ "$at_once" -eq 1 ]; then
        if "$@"; then touch "$logs/$name.passed"; fi
        return
    fi
    if "$@" >"$logs/$name.log" 2>&1; then touch "$logs/$name.passed"; fi
    printf '%s took %d s\n' "$name" "$((SECONDS - start))" >>"$logs/$name.log"
    flock "$logs" cat "$logs/$name.log"
    rm "$logs/$name.log"
}
export -f run
printf '%s\0' "$here"/[0-9]*.sh | sort --zero-terminated "${order[@]}" |
    xargs -0 -P "$at_once" -I{} bash -c 'run "$@"' run "$logs" "$at_once" {} "$@"

failed=()
for script in "$here"/[0-9]*.sh; do
    [ -e "$logs/$(basename "$script").passed" ] || failed+=("$(basename "$script")")
done
if [ "${#failed[@]}" -gt 0 ]; then
    printf '\nfailed: %s\n' "${failed[*]}"
    exit 1
fi
printf '\nall acceptance runs passed\n'
