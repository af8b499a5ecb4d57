#!/usr/bin/env bash
# Runs all checks that a change has to pass, locally and in CI: ./scripts/test.sh
#
# One profile (dev) throughout, so that tests, docs and the demo share their dependencies' builds. The demo normally uses a release
# build, which would compile everything a second time. It only differs in speed, which other scripts measure.
#
# TEST_ACCEPTANCE=no skips the tests with real brokers and proxies, TEST_CLUSTER=no those in containers. TEST_CLUSTER=all runs all tests in
# containers.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib.sh
. scripts/lib.sh
export PATH=$PATH:/usr/sbin:/sbin

# linted SUBCOMMAND...: runs cargo with clippy as the compiler of this workspace, and warnings as errors. One build then serves the lints
# and the tests; `cargo clippy` would build all libraries again. Do not measure this build: clippy turns some optimisations off. It also
# leaves out jemalloc, which takes as long to build as all our code. Run by itself, scripts/acceptance/all.sh tests a build with jemalloc.
linted() {
    RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings__CLIPPY_HACKERY__ cargo "$1" --locked --no-default-features "${@:2}"
}
# Links Debian's zstd instead of compiling it.
export ZSTD_SYS_USE_PKG_CONFIG=1
# CI builds once, so incremental state and debug information would only cost time.
if [ -n "${CI-}" ]; then export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false; fi

# start_job NAME COMMAND...: starts a job in the background, at a low priority.
job_logs=$(mktemp -d)
declare -A job_pids
start_job() {
    local name=$1
    shift
    # Job control gives it a process group, which can be killed as a whole.
    set -m
    { renice --priority 10 --pid "$BASHPID" >/dev/null && "$@"; } >"$job_logs/$name" 2>&1 &
    set +m
    job_pids[$name]=$!
}
# wait_job NAME: waits for the job and prints its output.
wait_job() {
    local status=0
    wait "${job_pids[$1]}" || status=$?
    cat "$job_logs/$1"
    return "$status"
}
finish() {
    # An interrupted installation would leave packages half configured, and services switched off.
    wait "${job_pids[packages]}" 2>/dev/null || true
    for pid in "${job_pids[@]}"; do kill -- "-$pid" 2>/dev/null || true; done
    # The jobs remove their containers before they exit.
    wait 2>/dev/null || true
    rm -rf "$job_logs"
}
trap finish EXIT

# Installs the packages of all sections, because apt cannot run twice at a time.
packages() {
    need make=make mosquitto=mosquitto mosquitto_pub=mosquitto-clients dnsmasq=dnsmasq-base haproxy=haproxy nginx=nginx \
        ip=iproute2 ss=iproute2 curl=curl jq=jq openssl=openssl python3=python3 shellcheck=shellcheck pkg-config=pkg-config \
        strace=strace taskset=util-linux valgrind=valgrind promtool=prometheus docker-compose=docker-compose objdump=binutils \
        nft=nftables
    # These packages have no command to test for.
    [ -e /usr/lib/nginx/modules/ngx_stream_module.so ] || need nginx-stream-module=libnginx-mod-stream
    [ -e /usr/include/zstd.h ] || need zstd-headers=libzstd-dev
    /usr/bin/python3 -c 'import paho.mqtt' 2>/dev/null || need paho=python3-paho-mqtt
    /usr/bin/python3 -c 'import ensurepip' 2>/dev/null || need venv=python3-venv
    command -v ruff >/dev/null || python3 -m pip install --quiet ruff || python3 -m pip install --quiet --break-system-packages ruff
    if engine; then need mmdebstrap=mmdebstrap systemd-analyze=systemd; fi
}
scripts() {
    find scripts .ci -type f \( -name '*.sh' -o -name run \) -print0 | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
    ruff check scripts
    ruff format --check scripts
    # These take too long for CI. At least their imports must work.
    for script in fairness storm gossip_acceptance cluster_cost deploy/incidents; do
        (cd "scripts/$(dirname "$script")" && python3 -B -c "import $(basename "$script")")
    done
    (cd scripts && python3 -B -c 'from testbed import closing, held_wills, level, libraries, nemesis, releases')
    python3 -B -m unittest discover --quiet --start-directory scripts/testbed/tests --top-level-directory scripts
    cargo fmt --all --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
}
start_job packages packages

section "codecs and decisions"
# These crates come first because they build in a minute or two. Optimising them would take longer than their tests.
unoptimised=()
for crate in wire tier; do unoptimised+=(--config "profile.dev.package.tidegate-$crate.opt-level=0"); done
linted test "${unoptimised[@]}" --package tidegate-wire --package tidegate-tier --package tidegate-import \
    --features tidegate-wire/tls --lib

section "packages"
wait_job packages
start_job scripts scripts
# Mostly downloads.
if engine; then start_job image ./scripts/test-deb.sh --image; fi

section "build"
linted test --no-run --lib --test it --test cost
# The sections below run this debug build. Without the examples, the dependencies would have other features and be built again.
linted build --bins --examples --bench '*'
debug=$(realpath "${CARGO_TARGET_DIR:-target}/debug")

section "scripts and format"
wait_job scripts

# These checks compile and download, so they run beside the tests, which mostly wait.
files() {
    section "docs"
    RUSTDOC=$PWD/scripts/doc-warnings.sh linted test --workspace --doc
    # The codecs must also build without a TLS library.
    linted check --package tidegate-wire
    section "fuzz targets"
    ./scripts/fuzz.sh --check
    section "deploy"
    ./scripts/check-deploy.sh --binary "$debug/tidegate"
    section "release files"
    ./scripts/test-release.sh --binary "$debug/tidegate" --out "$job_logs/release"
    section_end
}
start_job files files

section "tests"
# Most of these tests wait most of the time.
RUST_TEST_THREADS=$((2 * $(nproc))) linted test --lib --test it --test cost
# The simulation needs the optimised library. Naming both packages makes cargo reuse the build of the tests above.
linted test --package tidegate --package tidegate-tier --test sim

section "system calls per message"
# Allocations and heap bytes are counted by tests/cost.rs.
TIDEGATE=$debug/tidegate LOADGEN=$debug/examples/loadgen ./scripts/bench.sh --only 'syscalls-*' --contenders tidegate \
    --rounds 1 --check --out "$debug/../cost"

section "demo"
linted run --example demo -- --once

if command -v cargo-deny >/dev/null; then
    section "deny"
    cargo deny --locked check
else
    printf '\ncargo-deny is not installed: deny.toml was not checked\n'
fi

# The remaining sections have deadlines, so the background jobs must end first.
section "files: docs, fuzz targets, deploy, release"
wait_job files
if engine; then wait_job image; fi

if [ "${TEST_ACCEPTANCE:-yes}" = yes ]; then
    section "acceptance, quick"
    TIDEGATE=$debug/tidegate ./scripts/acceptance/all.sh --quick
    section "comparison with HAProxy"
    TIDEGATE=$debug/tidegate ./scripts/compare.sh 1 8 20
    TIDEGATE=$debug/tidegate ./scripts/compare.sh closes 1
    section "imports against HAProxy and NGINX"
    TIDEGATE=$debug/tidegate ./scripts/imports.sh 1-6
fi

section "instructions per message"
./scripts/bench/instructions.py --check

# Not beside the containers below: if those notice a dead member late, its clients spread unevenly.
if engine; then
    section "Debian package"
    ./scripts/test-deb.sh --package "$(echo "$job_logs"/release/tidegate_*.deb)"
fi

# Failures of a tier in containers. All scenarios take ten minutes, these five take two.
if [ "${TEST_CLUSTER:-yes}" != no ] && engine; then
    section "cluster of containers"
    scenarios=(start broker_kill instance_kill cut_from_brokers rolling_upgrade)
    if [ "${TEST_CLUSTER:-yes}" = all ]; then scenarios=(); fi
    ./scripts/test-cluster.sh --binary "$debug/tidegate" "${scenarios[@]}"
fi

section_end
printf '\nall sections passed in %d s\n' "$SECONDS"
