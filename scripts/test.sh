#!/usr/bin/env bash
# Runs the checks: ./scripts/test.sh [--all | --steady | --list | SECTION...]
#
# (nothing)  the first gate: lints, unit and integration tests, the simulation, and one tier with mosquitto. It measures no time.
# --all      the first gate, and then the second one: all the rest, most of it on the binary that ships
# --steady   only those sections of the second gate whose result does not depend on the machine's load
# SECTION    only these. They take the binaries in TIDEGATE, LOADGEN and RELEASED, if set, instead of building them.
#
# It installs nothing and needs no root: missing programs are unpacked into target/tools. The last lines name each test that was skipped.
# With CI=true, a skip that a better machine would avoid is a failure. Exits with 2 if a check failed on a machine that is too busy for it.
#
# TEST_ACCEPTANCE=no  skips the tests with real brokers, proxies and a browser in the second gate
# TEST_CLUSTER=no     skips the cluster of containers; `all` runs all of its scenarios
set -euo pipefail
# They are relative to the caller's folder.
for name in TIDEGATE LOADGEN RELEASED; do
    if [ -n "${!name-}" ]; then export "$name=$(realpath --canonicalize-missing "${!name}")"; fi
done
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh

FIRST_PACKAGES=(
    python3=python3 shellcheck=shellcheck mosquitto=mosquitto mosquitto_pub=mosquitto-clients openssl=openssl ip=iproute2 ss=iproute2
)
SECOND_PACKAGES=(
    dnsmasq=dnsmasq-base haproxy=haproxy nginx=nginx "$NGINX_STREAM=libnginx-mod-stream" "$FAKETIME=libfaketime" nft=nftables
    sysctl=procps curl=curl jq=jq strace=strace valgrind=valgrind promtool=prometheus docker-compose=docker-compose objdump=binutils
    mmdebstrap=mmdebstrap "${BROWSER_PACKAGES[@]}"
)

# The release before the last one, which is the default of scripts/package/build-released.sh.
OLDER_RELEASE=8d595452

# The same for every command, so that they share one build. Only the binary that ships has jemalloc.
BUILD=(--locked --no-default-features)
TESTS=("${BUILD[@]}" --workspace --lib --test '*')
debug=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/debug")
# CI builds once, so incremental state would only cost time.
if [ -n "${CI-}" ]; then export CARGO_INCREMENTAL=0; fi
# The result depends on the commit alone. `cargo test` by itself searches new cases in each run.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
# Most integration tests wait most of the time.
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$((4 * $(nproc)))}

# The sections of the first gate.

run_scripts() {
    need "${FIRST_PACKAGES[@]}"
    need_python
    find scripts .ci -type f \( -name '*.sh' -o -name run \) -print0 | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
    ruff check --no-cache scripts
    ruff format --no-cache --check scripts
    # Some commands take too long for either gate. At least their imports must work.
    python3 -c 'import pkgutil, testbed
for module in pkgutil.walk_packages(testbed.__path__, "testbed."): __import__(module.name)'
    python3 -m pytest --quiet scripts/testbed/tests
    cargo fmt --all --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
}

run_build() { cargo test "${TESTS[@]}" --no-run; }

run_clippy() { cargo clippy "${BUILD[@]}" --workspace --all-targets -- -D warnings; }

run_tests() {
    # Some tests send signals with it.
    need /bin/kill=procps
    # A test on a paused clock can hang without a deadline. After a minute, the output names it.
    timeout --foreground 30m cargo test "${TESTS[@]}" --quiet
}

# The part of `tests` that builds in a minute.
run_codecs() {
    cargo test --locked --package tidegate-wire --package tidegate-tier --package tidegate-import \
        --features tidegate-wire/tls,tidegate-wire/dns --lib --test closed
}

run_tier() {
    need "${FIRST_PACKAGES[@]}"
    need_python
    if [ -z "${TIDEGATE-}" ] && [ -z "${is_built-}" ]; then run_build; fi
    TIDEGATE=$(realpath "${TIDEGATE:-$debug/tidegate}") python3 -m pytest --quiet scripts/testbed/acceptance/test_tier.py
}

# The sections of the second gate whose result does not depend on the machine's load.

run_tools() {
    need "${FIRST_PACKAGES[@]}" "${SECOND_PACKAGES[@]}"
    need_python
}

# Sets TIDEGATE and LOADGEN, unless they are set.
binaries() {
    run_tools
    if [ -z "${LOADGEN-}" ]; then
        cargo build "${BUILD[@]}" --workspace --bin tidegate --example loadgen
        # For the test that preloads a library, which a static binary ignores.
        export LOADGEN=$debug/examples/loadgen TIDEGATE_DYNAMIC=$debug/tidegate
    fi
    TIDEGATE=${TIDEGATE:-$(build_shipped)}
    TIDEGATE=$(realpath "$TIDEGATE")
    export TIDEGATE
}

run_deny() {
    if need_conda cargo-deny=cargo-deny; then
        cargo deny --locked check --hide-inclusion-graph bans licenses sources
    else
        skip "cargo deny" "cargo-deny is not installed, and micromamba did not provide it"
    fi
}

# The codecs must also build without a TLS library.
run_features() { cargo clippy --locked --package tidegate-wire -- -D warnings; }

run_docs() { RUSTDOC=$PWD/scripts/lib/doc-warnings.sh cargo test "${BUILD[@]}" --workspace --doc; }

# What the tests of the pure crates have beyond the first gate: the long ones, and more seeds.
run_simulation() {
    local tests=(cargo test "${BUILD[@]}" --workspace --quiet --test sim)
    "${tests[@]}" --test closed -- --ignored
    TIDEGATE_SIM_SEEDS=80 "${tests[@]}" -- --exact floor::no_arrivals_leave_the_brokers_less_level_than_the_references |
        tee "$scratch/floor"
    # Cargo also succeeds if no test has that name.
    grep --quiet ' 1 passed' "$scratch/floor"
}

run_fuzz() { ./scripts/fuzz.sh --check; }

run_deploy() {
    binaries
    ./scripts/deploy/check-deploy.sh --binary "$TIDEGATE"
}

run_release() {
    binaries
    ./scripts/package/test-release.sh --binary "$TIDEGATE" --out "$scratch/release"
}

# Allocations and heap bytes are counted by tests/cost.rs.
run_syscalls() {
    binaries
    ./scripts/testbed.sh bench --only 'syscalls-*' --contenders tidegate --rounds 1 --check --out "$debug/../cost"
}

run_instructions() {
    binaries
    ./scripts/testbed.sh instructions --check "$TIDEGATE"
}

# acceptance MARKS [OPTION OF PYTEST]...: runs the quick acceptance tests that have these marks.
acceptance() {
    binaries
    local selection=() released
    released=${RELEASED:-$(./scripts/package/build-released.sh)}
    if [ -z "$released" ]; then
        skip_unavoidably "the mixed tier" "git is missing, or this clone lacks the commit of the last release"
        selection=(-k "not mixed_tier")
    fi
    RELEASED=$released ./scripts/testbed.sh acceptance --quick -m "$1" "${selection[@]}" "${@:2}"
}

# older_release MARKS: runs the tests of a mixed tier once more, with the release before the last one, unless RELEASED chooses the release.
older_release() {
    [ -z "${RELEASED-}" ] || return 0
    local older
    older=$(./scripts/package/build-released.sh "$OLDER_RELEASE")
    if [ -z "$older" ]; then
        skip_unavoidably "the mixed tier with $OLDER_RELEASE" "git is missing, or this clone lacks that commit"
    else
        RELEASED=$older ./scripts/testbed.sh acceptance --quick -m "$1" -k mixed_tier
    fi
}

build_releases() {
    ./scripts/package/build-released.sh
    ./scripts/package/build-released.sh "$OLDER_RELEASE"
}

# The part of `acceptance` that does not depend on real time.
run_untimed() {
    acceptance "not timed"
    older_release "not timed"
}

run_guide() {
    binaries
    if unshare --net true 2>/dev/null || unshare --user --map-root-user --net true 2>/dev/null; then
        ./scripts/testbed.sh guide
    else
        skip "the commands of the guide" "they need a network namespace"
    fi
}

run_page() {
    binaries
    ./scripts/testbed.sh page
}

run_imports() {
    binaries
    ./scripts/testbed.sh imports 1-6
}

run_chains() {
    binaries
    local released
    released=${RELEASED:-$(./scripts/package/build-released.sh)}
    RELEASED=$released ./scripts/testbed.sh chains
}

run_deb() {
    binaries
    local package=(--binary "$TIDEGATE")
    if [ -d "$scratch/release" ]; then package=(--package "$scratch"/release/tidegate_*.deb); fi
    ./scripts/package/test-deb.sh "${package[@]}"
}

# Only --all runs it, because it fetches nine TLS libraries. The seeds give each of them 17 combinations.
run_devices() {
    binaries
    local released
    released=${RELEASED:-$(./scripts/package/build-released.sh)}
    RELEASED=$released ./scripts/testbed.sh devices 1-153
    RELEASED=$released ./scripts/testbed.sh devices resumption
}

# The sections of the second gate that check balance or latency in real time.

# in_real_time COMMAND...: runs the command. If that fails, a control shows whether the machine is fit for such a check.
in_real_time() {
    local status control=0
    # In a condition, the command's own failures would not end it.
    set +e
    (set -e && "$@")
    status=$?
    set -e
    [ "$status" -ne 0 ] || return 0
    ./scripts/testbed.sh busy || control=$?
    if [ "$control" -eq 2 ]; then
        printf 'machine too busy: "%s" has failed, and the load may be the cause\n' "$section_name"
        exit 2
    fi
    return "$status"
}

# These two build first, because a busy machine is no excuse for a failed build.
run_timed() {
    run_build
    in_real_time cargo test "${BUILD[@]}" --workspace --lib --test it --quiet -- \
        --ignored --skip simulation:: --test-threads "$((2 * $(nproc)))"
}

run_demo() {
    cargo build --locked --package tidegate-demo
    in_real_time cargo run --locked --package tidegate-demo -- --once
}

run_acceptance() {
    run_untimed
    in_real_time acceptance "timed and not alone"
    in_real_time acceptance alone --numprocesses=0
    in_real_time older_release timed
}

run_compare() {
    binaries
    in_real_time ./scripts/testbed.sh compare 3 19 26 suspend
    in_real_time ./scripts/testbed.sh compare closes 1
    if [ -w /dev/net/tun ] && { unshare --net true || unshare --user --map-root-user --net true; } 2>/dev/null; then
        in_real_time ./scripts/testbed.sh distance rate-client-200ms-up-tls rate-broker-40ms-down-plain 'unread-*-up-plain' stopped-near-down-plain
    else
        skip "links with a delay" "they need /dev/net/tun and a network namespace"
    fi
}

run_containers() {
    engine_for "the cluster of containers" || return 0
    binaries
    # All scenarios take ten minutes, these five take two.
    local scenarios=(start broker_kill instance_kill cut_from_brokers rolling_upgrade)
    if [ "${TEST_CLUSTER-}" = all ]; then scenarios=(); fi
    in_real_time ./scripts/test-cluster.sh --binary "$TIDEGATE" "${scenarios[@]}"
    in_real_time ./scripts/testbed.sh memory
}

# Only runs if it is named: its result changes without a change to the code.
run_advisories() {
    need_conda cargo-deny=cargo-deny || true
    cargo deny --locked check advisories
}

sections() {
    local name
    for name in "$@"; do
        section "$name"
        "run_$name"
    done
    section_end
}

# What downloads runs beside what compiles, and what compiles beside what waits.
first_gate() {
    start_job scripts sections scripts
    sections build
    is_built=yes
    start_job tests sections tests
    wait_job scripts
    # `tier` comes first so that the tests have begun when other commands lock the build folder.
    sections tier clippy
    wait_job tests
}

# second_gate ACCEPTANCE: all sections that do not depend on the load, with this one for the acceptance tests.
second_gate() {
    start_job shipped build_shipped
    sections tools deny features docs simulation fuzz
    if docker info >/dev/null 2>&1; then start_job image ./scripts/package/test-deb.sh --image; fi
    if [ "${TEST_ACCEPTANCE-}" != no ] && [ -z "${RELEASED-}" ]; then start_job released build_releases; fi
    for job in "${!job_pids[@]}"; do wait_job "$job"; done
    binaries
    sections deploy release syscalls instructions
    if [ "${TEST_ACCEPTANCE-}" != no ]; then
        sections "$1" guide page imports chains
    else
        skip "acceptance, guide, page, imports, chains" "TEST_ACCEPTANCE=no"
    fi
    sections deb
    skip_unavoidably "the acceptance tests at full size" "they run on request: scripts/testbed.sh acceptance"
    skip_unavoidably "the simulations of large tiers" "they run on request: scripts/sim.sh"
    skip_unavoidably "the chart on a Kubernetes" "it runs on request: scripts/testbed.sh kubernetes"
    skip_unavoidably "advisories of the dependencies" "they need the internet; run ./scripts/test.sh advisories"
}

real_time_sections() {
    sections timed demo
    if [ "${TEST_ACCEPTANCE-}" != no ]; then sections compare; else skip "compare" "TEST_ACCEPTANCE=no"; fi
    if [ "${TEST_CLUSTER-}" != no ]; then sections containers; else skip "the cluster of containers" "TEST_CLUSTER=no"; fi
    [ "${TEST_CLUSTER-}" = all ] || skip_unavoidably "all but five scenarios in containers" "they run on request: TEST_CLUSTER=all"
}

# start_job NAME COMMAND...: starts a job in the background.
declare -A job_pids=()
start_job() {
    # Job control gives it a process group, which can be killed as a whole.
    set -m
    (section_name="" && "${@:2}") </dev/null >"$scratch/$1.log" 2>&1 &
    set +m
    job_pids[$1]=$!
}

# wait_job NAME: waits for the job and prints its output.
wait_job() {
    local status=0
    section "$1, in the background"
    wait "${job_pids[$1]}" || status=$?
    # A test that hangs outlives the cargo that was ended for it.
    [ "$status" -eq 0 ] || kill -- "-${job_pids[$1]}" 2>/dev/null || true
    unset "job_pids[$1]"
    sed 's/^\(==>\|<==\)/    &/' "$scratch/$1.log"
    section_end
    return "$status"
}

finish() {
    for pid in "${job_pids[@]}"; do kill -- "-$pid" 2>/dev/null || true; done
    # The jobs remove their containers before they exit.
    wait 2>/dev/null || true
    rm -rf "$scratch"
}

conclude() {
    printf '\n'
    if [ ! -s "$TIDEGATE_SKIPS" ]; then
        printf '%s passed in %d s\n' "$*" "$SECONDS"
        return
    fi
    sort --unique "$TIDEGATE_SKIPS" | sed 's/^[a-z]*/skipped:/' | tee "$scratch/listed"
    if [ "${CI-}" = true ] && grep --quiet ^avoidable "$TIDEGATE_SKIPS"; then
        sort --unique "$TIDEGATE_SKIPS" | sed -n 's/^avoidable/FAILED, because CI must not skip/p'
        return 1
    fi
    printf '%s: %d skipped, the rest passed in %d s\n' "$*" "$(wc -l <"$scratch/listed")" "$SECONDS"
}

reject() {
    printf '%s\n' "$1" >&2
    exit 64
}

case "$*" in
--list) exec sed -n 's/^run_\([a-z]*\)() .*/\1/p' scripts/test.sh ;;
--help | -h) exec sed -n '2,/^set /s/^# \?//p' scripts/test.sh ;;
"" | --all | --steady) unset TIDEGATE LOADGEN ;;
-* | *" -"*) reject "usage: $0 [--all | --steady | --list | --help | SECTION...]" ;;
*)
    for name in "$@"; do
        declare -F -- "run_$name" >/dev/null || reject "no section \"$name\"; --list names them"
    done
    [ -z "${TIDEGATE-}" ] || "$TIDEGATE" --version >/dev/null || reject "TIDEGATE is no working binary: $TIDEGATE"
    ;;
esac

scratch=$(mktemp -d)
trap finish EXIT
# An interrupted pytest exits with 2, which means "too busy" here.
trap 'exit 130' INT
export TIDEGATE_SKIPS=$scratch/skips PYTEST_PLUGINS=testbed.machine
printf 'Nothing is installed on this machine. What the tests need and do not find goes into %s.\n' "$TIDEGATE_TOOLS"
case "$*" in
"")
    first_gate
    conclude "the first gate"
    ;;
--all)
    first_gate
    second_gate acceptance
    if [ "${TEST_ACCEPTANCE-}" != no ]; then sections devices; else skip "devices" "TEST_ACCEPTANCE=no"; fi
    real_time_sections
    conclude "both gates"
    ;;
--steady)
    second_gate untimed
    skip_unavoidably "acceptance and integration tests in real time, demo, compare, containers" "they depend on the load: --all runs them"
    skip_unavoidably "devices with real TLS libraries" "they need many packages: --all runs them"
    conclude "the steady part of the second gate"
    ;;
*)
    sections "$@"
    conclude "$@"
    ;;
esac
