#!/usr/bin/env bash
# Runs all checks that a change has to pass, locally and in CI: ./scripts/test.sh [--list | SECTION...]
#
# It installs nothing and needs no root: missing programs are unpacked into target/tools. The last lines name each test that was skipped.
# With CI=true, a skip that a better machine would avoid is a failure.
#
# SECTION             runs only these. Those that need a binary take TIDEGATE, LOADGEN and RELEASED, if set, instead of building them.
# TEST_ACCEPTANCE=no  skips the tests with real brokers, proxies and a browser
# TEST_CLUSTER=no     skips the cluster of containers; `all` runs all of its scenarios
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib.sh
. scripts/lib.sh

BUILD_PACKAGES=(make=make pkg-config=pkg-config /usr/include/zstd.h=libzstd-dev)
TEST_PACKAGES=(
    mosquitto=mosquitto mosquitto_pub=mosquitto-clients dnsmasq=dnsmasq-base haproxy=haproxy nginx=nginx "$NGINX_STREAM=libnginx-mod-stream"
    "$FAKETIME=libfaketime" ip=iproute2 ss=iproute2 nft=nftables sysctl=procps curl=curl jq=jq openssl=openssl python3=python3
    shellcheck=shellcheck strace=strace valgrind=valgrind promtool=prometheus docker-compose=docker-compose objdump=binutils
    mmdebstrap=mmdebstrap "${BROWSER_PACKAGES[@]}"
)

# One profile (dev) throughout, so that tests, docs and `cargo demo` share their dependencies' builds. Other scripts measure speed.
debug=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/debug")
# CI builds once, so incremental state and debug information would only cost time.
if [ -n "${CI-}" ]; then export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false; fi
# The result of CI depends on the commit alone. Elsewhere, the property tests search new cases in each run.
if [ -n "${CI-}" ]; then export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}; fi

# linted SUBCOMMAND...: runs cargo with clippy as the compiler of this workspace, and warnings as errors. One build then serves the lints
# and the tests; `cargo clippy` would build all libraries again. Do not measure this build: clippy turns some optimisations off. It also
# leaves out jemalloc, which takes as long to build as all our code. Run by itself, scripts/acceptance/all.sh tests a build with jemalloc.
linted() {
    RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__ cargo "$1" --locked --no-default-features "${@:2}"
}

build_tools() {
    need "${BUILD_PACKAGES[@]}"
    # Links Debian's zstd instead of compiling it.
    export ZSTD_SYS_USE_PKG_CONFIG=1
    if [ ! -e /usr/include/zstd.h ]; then
        # Only pkg-config gets this variable. If cargo saw it, it would build aws-lc again after `cargo demo`, and all that depends on it.
        mkdir "$scratch/bin"
        printf '#!/usr/bin/env bash\nPKG_CONFIG_PATH=%q exec %q "$@"\n' \
            "$(dirname "$(packaged '/usr/lib/*/pkgconfig/libzstd.pc')")" "$(command -v pkg-config)" >"$scratch/bin/pkg-config"
        chmod +x "$scratch/bin/pkg-config"
        PATH=$scratch/bin:$PATH
    fi
}

# Sets TIDEGATE and LOADGEN, unless they are set.
binaries() {
    if [ -z "${TIDEGATE-}" ]; then
        # Without the examples, the dependencies would have other features than in the tests, and be built again.
        linted build --bins --examples --bench '*'
        TIDEGATE=$debug/tidegate
    fi
    TIDEGATE=$(realpath "$TIDEGATE")
    export TIDEGATE LOADGEN=${LOADGEN:-$(dirname "$TIDEGATE")/examples/loadgen}
}

# The sections. Each can run by itself.

run_tools() {
    need "${TEST_PACKAGES[@]}"
    need_python
}

run_codecs() {
    # Optimising these crates would take longer than their tests.
    local crate unoptimised=()
    for crate in wire tier; do unoptimised+=(--config "profile.dev.package.tidegate-$crate.opt-level=0"); done
    linted test "${unoptimised[@]}" --package tidegate-wire --package tidegate-tier --package tidegate-import \
        --features tidegate-wire/tls,tidegate-wire/dns --lib --test closed
}

run_scripts() {
    find scripts .ci -type f \( -name '*.sh' -o -name run \) -print0 | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
    ruff check --no-cache scripts
    ruff format --no-cache --check scripts
    # Some commands take too long for CI. At least their imports must work.
    python3 -c 'import pkgutil, testbed
for module in pkgutil.walk_packages(testbed.__path__, "testbed."): __import__(module.name)'
    python3 -m pytest --quiet scripts/testbed/tests
    cargo fmt --all --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
}

run_deny() {
    if need_conda cargo-deny=cargo-deny; then
        cargo deny --locked check --hide-inclusion-graph bans licenses sources
    else
        skip "cargo deny" "cargo-deny is not installed, and micromamba did not provide it"
    fi
}

# Only runs if it is named: its result changes without a change to the code.
run_advisories() {
    need_conda cargo-deny=cargo-deny || true
    cargo deny --locked check advisories
}

run_build() {
    linted test --no-run --lib --test it --test cost
    binaries
}

run_docs() {
    RUSTDOC=$PWD/scripts/doc-warnings.sh linted test --workspace --doc
    # The codecs must also build without a TLS library.
    linted check --package tidegate-wire
}

run_fuzz() { ./scripts/fuzz.sh --check; }

run_deploy() {
    binaries
    ./scripts/check-deploy.sh --binary "$TIDEGATE"
}

run_release() {
    binaries
    ./scripts/test-release.sh --binary "$TIDEGATE" --out "$scratch/release"
}

run_tests() {
    # Most of these tests wait most of the time.
    RUST_TEST_THREADS=$((2 * $(nproc))) linted test --lib --test it --test cost
    # The simulation needs the optimised library. Naming both packages makes cargo reuse the build of the tests above.
    linted test --package tidegate --package tidegate-tier --test sim
}

# Allocations and heap bytes are counted by tests/cost.rs.
run_syscalls() {
    binaries
    ./scripts/bench.sh --only 'syscalls-*' --contenders tidegate --rounds 1 --check --out "$debug/../cost"
}

run_demo() { linted run --example demo -- --once; }

run_acceptance() {
    binaries
    RELEASED=${RELEASED:-$(./scripts/build-released.sh)}
    # One test checks that `level` ends within two connections, which needs prompt news between members. So it runs by itself.
    local alone=test_planned_changes_publish_no_will_and_lose_no_message
    local selection="not $alone"
    if [ -z "$RELEASED" ]; then
        skip_unavoidably "the mixed tier" "this clone lacks the commit of the last release"
        selection+=" and not mixed_tier"
    fi
    RELEASED=$RELEASED ./scripts/acceptance/all.sh --quick -k "$selection"
    RELEASED=$RELEASED ./scripts/acceptance/all.sh --quick -k "$alone"
}

run_page() {
    binaries
    ./scripts/test-page.sh
}

run_compare() {
    binaries
    ./scripts/compare.sh 3 19 26
    ./scripts/compare.sh closes 1
}

run_imports() {
    binaries
    ./scripts/imports.sh 1-6
}

run_instructions() { ./scripts/bench/instructions.py --check; }

run_deb() {
    binaries
    local package=(--binary "$TIDEGATE")
    if [ -d "$scratch/release" ]; then package=(--package "$scratch"/release/tidegate_*.deb); fi
    ./scripts/test-deb.sh "${package[@]}"
}

run_containers() {
    engine_for "the cluster of containers" || return 0
    binaries
    # All scenarios take ten minutes, these five take two.
    local scenarios=(start broker_kill instance_kill cut_from_brokers rolling_upgrade)
    if [ "${TEST_CLUSTER-}" = all ]; then scenarios=(); fi
    ./scripts/test-cluster.sh --binary "$TIDEGATE" "${scenarios[@]}"
}

sections() {
    local name
    for name in "$@"; do
        section "$name"
        "run_$name"
    done
    section_end
}

# All sections. What downloads or compiles runs beside what waits.
everything() {
    unset TIDEGATE LOADGEN
    start_job scripts sections tools scripts deny
    # These crates come first because they build in a minute or two.
    sections codecs
    if docker info >/dev/null 2>&1; then start_job image ./scripts/test-deb.sh --image; fi
    sections build
    wait_job scripts
    start_job files sections docs fuzz deploy release
    if [ "${TEST_ACCEPTANCE-}" != no ] && [ -z "${RELEASED-}" ]; then start_job released ./scripts/build-released.sh; fi
    sections tests syscalls demo
    # The remaining sections have deadlines, so the background jobs must end first.
    for job in "${!job_pids[@]}"; do wait_job "$job"; done
    if [ "${TEST_ACCEPTANCE-}" != no ]; then
        sections acceptance page compare imports
    else
        skip "acceptance, page, compare, imports" "TEST_ACCEPTANCE=no"
    fi
    # Not beside the containers: if those notice a dead member late, its clients spread unevenly.
    sections instructions deb
    if [ "${TEST_CLUSTER-}" != no ]; then sections containers; else skip "the cluster of containers" "TEST_CLUSTER=no"; fi
    skip_unavoidably "the acceptance tests at full size" "they run on request: scripts/acceptance/all.sh"
    [ "${TEST_CLUSTER-}" = all ] || skip_unavoidably "all but five scenarios in containers" "they run on request: TEST_CLUSTER=all"
    skip_unavoidably "the chart on a Kubernetes" "it runs on request: scripts/test-kubernetes.sh"
    skip_unavoidably "advisories of the dependencies" "they need the internet; run ./scripts/test.sh advisories"
}

# start_job NAME COMMAND...: starts a job in the background, at a low priority.
declare -A job_pids=()
start_job() {
    # Job control gives it a process group, which can be killed as a whole.
    set -m
    { renice --priority 10 --pid "$BASHPID" >/dev/null && "${@:2}"; } </dev/null >"$scratch/$1.log" 2>&1 &
    set +m
    job_pids[$1]=$!
}

# wait_job NAME: waits for the job and prints its output.
wait_job() {
    local status=0
    section "$1, in the background"
    wait "${job_pids[$1]}" || status=$?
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

announce() {
    local missing
    missing=$(missing_packages "${BUILD_PACKAGES[@]}" "${TEST_PACKAGES[@]}" | xargs)
    printf 'Nothing is installed on this machine. What the tests need and do not find goes into %s:\n' "$TIDEGATE_TOOLS"
    printf '  from Debian: %s\n' "${missing:-nothing}"
    printf '  from PyPI: scripts/requirements.txt, scripts/deploy/requirements.txt\n  from conda-forge, with micromamba: cargo-deny\n'
}

conclude() {
    printf '\n'
    if [ ! -s "$TIDEGATE_SKIPS" ]; then
        printf '%s passed in %d s\n' "${*:-all sections}" "$SECONDS"
        return
    fi
    sort --unique "$TIDEGATE_SKIPS" | sed 's/^[a-z]*/skipped:/' | tee "$scratch/listed"
    if [ "${CI-}" = true ] && grep --quiet ^avoidable "$TIDEGATE_SKIPS"; then
        sort --unique "$TIDEGATE_SKIPS" | sed -n 's/^avoidable/FAILED, because CI must not skip/p'
        return 1
    fi
    printf '%d skipped, the rest passed in %d s\n' "$(wc -l <"$scratch/listed")" "$SECONDS"
}

if [ "${1-}" = --list ]; then
    sed -n 's/^run_\([a-z]*\)() .*/\1/p' scripts/test.sh
    exit
fi
for name in "$@"; do
    declare -F -- "run_$name" >/dev/null || { printf 'no section "%s"; --list names them\n' "$name" >&2 && exit 64; }
done

scratch=$(mktemp -d)
trap finish EXIT
export TIDEGATE_SKIPS=$scratch/skips PYTEST_PLUGINS=testbed.machine
announce
build_tools
if [ $# -eq 0 ]; then
    everything
else
    run_tools
    sections "$@"
fi
conclude "$@"
