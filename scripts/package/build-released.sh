#!/usr/bin/env bash
# Builds a release from this repository's history, for the tests of a mixed tier, and prints the path of its binary:
# ./scripts/package/build-released.sh [--source] [COMMIT, by default the last release]
#
# It prints nothing without git, or if the history lacks that commit, as in a shallow clone.
# The binary is unoptimised, and is kept in target/released. --source only unpacks the release's source there, and prints that folder.
set -euo pipefail
cd "$(dirname "$0")/../.."

wants_source=
if [ "${1-}" = --source ]; then wants_source=yes && shift; fi
release=${1:-8aab0d6e}
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
binary=$target/released/tidegate-$release

if [ -n "$wants_source" ]; then
    source=$target/released/source-$release
    if [ ! -d "$source" ]; then
        git cat-file -e "$release^{commit}" 2>/dev/null || exit 0
        mkdir -p "$source.unfinished"
        git archive "$release" | tar --extract --directory "$source.unfinished"
        mv "$source.unfinished" "$source"
    fi
    exec printf '%s\n' "$source"
fi

if [ ! -x "$binary" ]; then
    git cat-file -e "$release^{commit}" 2>/dev/null || exit 0
    work=$target/released/work
    rm -rf "$work"
    mkdir -p "$work/target/debug"
    trap 'rm -rf "$work"' EXIT
    git archive "$release" | tar --extract --directory "$work"
    # Optimising single libraries, as its profile does, would build them again.
    sed -i '/^opt-level = 1$/d' "$work/Cargo.toml"
    # A copy of the debug build has most dependencies. In the same folder, cargo would take one release's crates for the other's.
    if [ -d "$target/debug/deps" ]; then
        (cd "$target/debug" && flock .cargo-lock cp --archive --parents .fingerprint build deps/*.{rlib,rmeta,so,d} "$work/target/debug")
        rm -rf "$work"/target/debug/.fingerprint/tidegate-*
    fi
    # An example gives the dependencies the features that they have in that build.
    (cd "$work" && TIDEGATE_COMMIT=$release CARGO_TARGET_DIR=target CARGO_INCREMENTAL=0 cargo build --quiet --locked \
        --no-default-features --bin tidegate --example loadgen)
    mv "$work/target/debug/tidegate" "$binary"
fi
printf '%s\n' "$binary"
