#!/usr/bin/env bash
# Builds the fuzz targets with the stable toolchain and runs each of them for a while.
#
#   scripts/fuzz.sh [seconds] [target...]   default: 60 seconds for each target
#   scripts/fuzz.sh --check                 runs clippy on them, and plays each seed once, in a build without optimisations
#
# cargo-fuzz needs a nightly compiler for its sanitizers. The decoders are safe code, so the fuzzer only needs coverage,
# which the stable compiler supports. libFuzzer itself needs a C++ compiler.
# Exit code: 0 nothing found, 1 a finding (its input is in fuzz/artifacts/).
set -euo pipefail
cd "$(dirname "$0")/.."

all=$(basename --suffix .rs fuzz/targets/* | xargs)

command -v c++ >/dev/null || { echo "fuzz.sh: no C++ compiler (Debian: apt-get install g++)" >&2; exit 1; }

check() {
    # In the workspace's folder, they reuse some of its libraries.
    local folder=${CARGO_TARGET_DIR:-target} target inputs output
    local options=(--locked --manifest-path fuzz/Cargo.toml --all-features --target-dir "$folder")
    cargo clippy "${options[@]}" -- -D warnings
    cargo build "${options[@]}"
    for target in $all; do
        inputs=("fuzz/seeds/$target"/*)
        # With files instead of a folder, libFuzzer runs each and generates nothing.
        output=$("$folder/debug/$target" -timeout=300 "${inputs[@]}" 2>&1) || { printf '%s\n' "$output" >&2 && exit 1; }
        echo "$target: $(grep -c '^Executed ' <<<"$output") seeds played"
    done
}

seconds=60
case "${1-}" in
    --check) check; exit ;;
    [0-9]*) seconds=$1; shift ;;
esac
# shellcheck disable=SC2086 # a list of words
[ $# -gt 0 ] || set -- $all

for target in "$@"; do
    case " $all " in
        *" $target "*) ;;
        *) echo "fuzz.sh: no target '$target'; there are: $all" >&2; exit 64 ;;
    esac
done

# With --target, the flags apply to the targets and their libraries, but not to build scripts and procedural macros.
host=$(rustc -vV | sed -n 's/^host: //p')
coverage="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4"
coverage="$coverage -Cllvm-args=-sanitizer-coverage-inline-8bit-counters"
coverage="$coverage -Cllvm-args=-sanitizer-coverage-pc-table"
compares="-Cllvm-args=-sanitizer-coverage-trace-compares"

# build FOLDER FLAGS TARGET...
build() {
    local folder=$1 flags=$2 features=""
    shift 2
    case " $* " in *" client_certificate "*) features=verifier ;; esac
    RUSTFLAGS="--cfg fuzzing -Ccodegen-units=1 $coverage $flags" CARGO_TARGET_DIR=$folder \
        cargo build --quiet --locked --release --manifest-path fuzz/Cargo.toml --target "$host" --features "$features" "${@/#/--bin=}"
}

# Tracing comparisons helps the fuzzer find inputs for the decoders. `tls` is built without it: its input is a script, and tracing every
# comparison in a TLS library takes more than half of the run time.
folder_of() {
    case "$1" in
        tls) echo fuzz/target/scripted ;;
        *) echo fuzz/target ;;
    esac
}
decoders=()
for target in "$@"; do
    if [ "$target" = tls ]; then
        build "$(folder_of tls)" "" tls
    else
        decoders+=("$target")
    fi
done
[ ${#decoders[@]} -eq 0 ] || build "$(folder_of decoders)" "$compares" "${decoders[@]}"

failed=0
for target in "$@"; do
    mkdir -p "fuzz/corpus/$target" "fuzz/artifacts/$target"
    seeds=$(find "fuzz/seeds/$target" -type f | wc -l)
    [ "$seeds" -gt 0 ] || { echo "fuzz.sh: fuzz/seeds/$target is empty" >&2; exit 1; }
    options=(-max_len=1024)
    # Longer scripts find nothing that short ones miss. Prioritising rare features (-entropic) costs more than an execution.
    [ "$target" != tls ] || options=(-max_len=128 -entropic=0)
    # Three certificates with RSA keys.
    [ "$target" != client_certificate ] || options=(-max_len=4096)
    echo "== $target: $seconds s, $seeds seeds"
    # New inputs are written to the first directory. The seeds are only read.
    "$(folder_of "$target")/$host/release/$target" "fuzz/corpus/$target" "fuzz/seeds/$target" \
        "${options[@]}" -max_total_time="$seconds" -timeout=5 -rss_limit_mb=1024 -print_final_stats=1 \
        -verbosity=0 -artifact_prefix="fuzz/artifacts/$target/" || { echo "== $target: FOUND something" >&2; failed=1; }
done
exit $failed
