#!/usr/bin/env bash
# Replaces rustdoc in `cargo test --doc`, and renders the documentation, including private items, to check for warnings. This reuses the
# libraries that were built for the tests; `cargo doc` would process all of them again.
set -euo pipefail
arguments=()
while [ $# -gt 0 ]; do
    case $1 in
        --test) ;;
        --test-*) shift ;;
        *) arguments+=("$1") ;;
    esac
    shift
done
pages=$(mktemp -d)
trap 'rm -rf "$pages"' EXIT
rustdoc "${arguments[@]}" --document-private-items --out-dir "$pages" -D warnings
