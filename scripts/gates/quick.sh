# shellcheck shell=bash disable=SC2154 # scripts/test.sh and its other files set the variables.
# The quick gate and its sections. Nothing here is optimised, or measures time. Sourced by scripts/test.sh.

QUICK_PACKAGES=(python3=python3 mosquitto=mosquitto mosquitto_pub=mosquitto-clients openssl=openssl ss=iproute2 setpriv=util-linux)

# The same for every command, so that they share one build. Only the binary that ships has jemalloc.
BUILD=(--locked --no-default-features)
# shellcheck disable=SC2034 # The other gates use it.
debug=$(absolute "${CARGO_TARGET_DIR:-target}/debug")

quick_gate() {
    require_compilers
    quick_jobs
    conclude_gate "the quick gate"
}

# What downloads runs beside what compiles.
quick_jobs() {
    start_job python sections python
    sections build
    is_built=yes
    start_job integration sections integration
    start_job units sections units
    start_job tier sections tier
    wait_jobs python tier units integration
}

# conclude_gate NAME [LOG]...: prints the verdict, and last the count of the tests.
conclude_gate() {
    list_skips || failed_jobs+=" skips"
    if [ -n "$failed_jobs" ]; then printf '%s has FAILED in:%s\n' "$1" "$failed_jobs"; else printf '%s has passed in %d s\n' "$1" "$SECONDS"; fi
    awk -v skipped="$(wc -l <"$scratch/listed")" -v status="${#failed_jobs}" -f scripts/gates/count.awk "$scratch"/{python,tier,units,integration}.log "${@:2}"
    [ -z "$failed_jobs" ]
}

# The unit tests of the testbed and of the gates.
run_python() {
    # This only downloads early, while the build runs. A test that lacks a program is skipped where it would run.
    need "${QUICK_PACKAGES[@]}" git=git || true
    pytest_for "the unit tests in Python" || return 0
    python3 -m pytest --quiet scripts/testbed/tests
}

run_build() { cargo test "${BUILD[@]}" --workspace --lib --tests --no-run; }

# The integration tests mostly wait, and the others mostly compute. So they run side by side.
run_integration() { rust_tests --test it; }

# All but `it`, and `sim`, which scripts/sim.sh runs.
run_units() { rust_tests --lib --bin tidegate --test '[!is]*'; }

rust_tests() {
    # A test on a paused clock can hang without a deadline. After a minute, the output names it.
    local limit=(timeout --foreground 1800)
    # BusyBox's timeout lacks the option, and stays in the foreground anyway.
    "${limit[@]}" true 2>/dev/null || limit=(timeout 1800)
    "${limit[@]}" cargo test "${BUILD[@]}" --workspace --quiet --no-fail-fast "$@"
}

# The part of `units` that builds in a minute.
run_codecs() {
    cargo test --locked --package tidegate-wire --package tidegate-tier --package tidegate-import \
        --features tidegate-wire/tls,tidegate-wire/dns --lib --test closed
}

run_tier() {
    local what="the tier with mosquitto"
    programs_for "$what" "${QUICK_PACKAGES[@]}" && pytest_for "$what" || return 0
    if ! setpriv --pdeathsig KILL true 2>/dev/null; then
        skip "$what" "this setpriv lacks --pdeathsig; install that of util-linux 2.33 or later"
        return
    fi
    if [ -z "${TIDEGATE-}" ] && [ -z "${is_built-}" ]; then run_build; fi
    # Also where a namespace is permitted, so that CI runs it as those users do who have none.
    TIDEGATE=${TIDEGATE:-$(target_folder)/debug/tidegate} python3 -m pytest --quiet --no-namespace scripts/testbed/acceptance/test_tier.py
}

# Cargo's configuration may have moved it.
target_folder() {
    cargo metadata --no-deps --format-version 1 | python3 -c 'import json, sys; print(json.load(sys.stdin)["target_directory"])'
}
