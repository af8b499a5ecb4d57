# shellcheck shell=bash disable=SC2154 # scripts/test.sh and its other files set the variables.
# The quick gate and its sections. Nothing here is optimised, or measures time. Sourced by scripts/test.sh.

QUICK_PACKAGES=(python3=python3 mosquitto=mosquitto mosquitto_pub=mosquitto-clients openssl=openssl ip=iproute2 ss=iproute2)

# The same for every command, so that they share one build. Only the binary that ships has jemalloc.
BUILD=(--locked --no-default-features)
TESTS=("${BUILD[@]}" --workspace --lib --tests)
debug=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/debug")

# What downloads runs beside what compiles. A failed test hides no other one.
quick_gate() {
    local job failed=""
    start_job python sections python
    sections build
    is_built=yes
    start_job tests sections tests
    start_job tier sections tier
    for job in python tier tests; do wait_job "$job" || failed+=" $job"; done
    list_skips || failed+=" skips"
    if [ -n "$failed" ]; then printf 'the quick gate has FAILED in:%s\n' "$failed"; else printf 'the quick gate has passed in %d s\n' "$SECONDS"; fi
    awk -v skipped="$(wc -l <"$scratch/listed")" -v status="${#failed}" -f scripts/gates/count.awk "$scratch"/{python,tier,tests}.log
    [ -z "$failed" ]
}

# The unit tests of the testbed and of the gates.
run_python() {
    need "${QUICK_PACKAGES[@]}" git=git
    need_python
    python3 -m pytest --quiet scripts/testbed/tests
}

run_build() { cargo test "${TESTS[@]}" --no-run; }

run_tests() {
    # Some tests send signals with it.
    need /bin/kill=procps
    # A test on a paused clock can hang without a deadline. After a minute, the output names it.
    timeout --foreground 30m cargo test "${TESTS[@]}" --quiet --no-fail-fast
}

# The part of `tests` that builds in a minute.
run_codecs() {
    cargo test --locked --package tidegate-wire --package tidegate-tier --package tidegate-import \
        --features tidegate-wire/tls,tidegate-wire/dns --lib --test closed
}

run_tier() {
    need "${QUICK_PACKAGES[@]}"
    need_python
    if [ -z "${TIDEGATE-}" ] && [ -z "${is_built-}" ]; then run_build; fi
    TIDEGATE=$(realpath "${TIDEGATE:-$debug/tidegate}") python3 -m pytest --quiet scripts/testbed/acceptance/test_tier.py
}
