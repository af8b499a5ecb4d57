#!/usr/bin/env bash
# Runs the simulations in full size, with optimisations, and prints their results: ./scripts/sim.sh [SEEDS [FILTER]]
#
# SEEDS: random runs (default 5000; `cargo test` runs far fewer). FILTER: a part of a test's name.
set -euo pipefail
cd "$(dirname "$0")/.."

export TIDEGATE_SIM_SEEDS=${1:-5000} TIDEGATE_SIM_FULL=1
# Debug assertions stay on, because they check the invariants.
export CARGO_PROFILE_RELEASE_DEBUG_ASSERTIONS=true
filter=${2:-}

# The pure rules.
rules=(cargo test --locked --release --package tidegate-tier --test sim -- "$filter")
"${rules[@]}" --include-ignored --nocapture

# Whole instances. Their build takes minutes, so it is left out if the filter names none of their tests.
names=$(grep -r -A2 '^#\[test\]' src/simulation | sed -nE 's|^src/simulation/(\w+)\.rs-fn (\w+).*|simulation::\1::\2|p')
if [[ $names != *"$filter"* ]]; then
    [[ $("${rules[@]}" --list) != *': test'* ]] || exit 0
    printf 'no test has "%s" in its name\n' "$filter" >&2
    exit 1
fi
instances=(cargo test --locked --release --no-default-features --lib --)
mapfile -t tests < <("${instances[@]}" --list simulation:: | sed -n 's/: test$//p' | grep -F -- "$filter")
((${#tests[@]})) || { printf 'no test of whole instances has run\n' >&2 && exit 1; }
# Seeds that no change was tuned on.
TIDEGATE_SIM_FROM=${TIDEGATE_SIM_FROM:-$(date +%s)000} exec "${instances[@]}" --exact --include-ignored --nocapture --test-threads 1 "${tests[@]}"
