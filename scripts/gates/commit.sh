# shellcheck shell=bash disable=SC2154 # scripts/test.sh and its other files set the variables.
# What the commit gate adds to the quick gate. These sections are steady: the machine's load does not change their results.
# Sourced by scripts/test.sh.

STEADY_PACKAGES=(
    ip=iproute2 dnsmasq=dnsmasq-base haproxy=haproxy nginx=nginx "$NGINX_STREAM=libnginx-mod-stream" "$FAKETIME=libfaketime" nft=nftables
    sysctl=procps curl=curl jq=jq strace=strace valgrind=valgrind promtool=prometheus docker-compose=docker-compose objdump=binutils
    busybox=busybox mmdebstrap=mmdebstrap "${BROWSER_PACKAGES[@]}"
)

# The binary that ships takes longest, and its tests mostly wait. So all other work runs beside both, in the time that they leave.
steady_sections() {
    start_job shipped build_shipped
    sections tools scripts workflows deny clippy
    if docker info >/dev/null 2>&1; then start_job image ./scripts/package/test-deb.sh --image; fi
    # These three need the lock of the debug build.
    debug_loadgen
    last_release
    sections neighbours
    start_job simulation with_low_priority sections simulation
    start_job sources with_low_priority sections docs long crates fuzz
    wait_job shipped
    if [ -n "${job_pids[image]-}" ]; then wait_job image; fi
    collect_jobs
    sections deploy release syscalls instructions untimed
    collect_jobs
    sections guide page imports chains deb
    local job
    for job in "${!job_pids[@]}"; do wait_job "$job"; done
}

with_low_priority() {
    chrt --idle --pid 0 "$BASHPID"
    "$@"
}

run_tools() {
    need "${QUICK_PACKAGES[@]}" "${STEADY_PACKAGES[@]}"
    need_python
}

# The sections that need only the source.

run_scripts() {
    need shellcheck=shellcheck
    need_python
    find scripts .ci deploy -type f \( -name '*.sh' -o -name run \) -print0 | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
    ruff check --no-cache scripts
    ruff format --no-cache --check scripts
    # Most commands of the testbed take too long for this gate. At least their imports must work.
    python3 -c 'import pkgutil, testbed
for module in pkgutil.walk_packages(testbed.__path__, "testbed."): __import__(module.name)'
    cargo fmt --all --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
}

run_workflows() {
    need shellcheck=shellcheck
    if is_present actionlint || need_conda_environment actionlint actionlint; then
        PATH=$PATH:$TIDEGATE_TOOLS/actionlint/bin actionlint -verbose .github/workflows/*.yml
    else
        skip "actionlint" "it is not installed, and micromamba did not provide it"
    fi
}

run_deny() {
    if need_conda cargo-deny=cargo-deny; then
        cargo deny --locked check --hide-inclusion-graph bans licenses sources
    else
        skip "cargo deny" "cargo-deny is not installed, and micromamba did not provide it"
    fi
}

run_clippy() { cargo clippy "${BUILD[@]}" --workspace --all-targets --features simulation -- -D warnings; }

run_docs() { RUSTDOC=$PWD/scripts/lib/doc-warnings.sh cargo test "${BUILD[@]}" --workspace --doc; }

run_long() { cargo test "${BUILD[@]}" --workspace --quiet --test closed -- --ignored; }

# In the workspace, a crate can rely on a feature that only another one turns on.
run_crates() {
    local folder
    for folder in crates/*; do
        printf '%s\n' "$folder"
        cargo check --locked --quiet --package "tidegate-${folder#crates/}"
    done
    # Without a TLS library, the codecs have other code.
    cargo clippy --locked --package tidegate-wire -- -D warnings
}

run_fuzz() { ./scripts/fuzz.sh --check; }

run_simulation() { ./scripts/sim.sh --fixed; }

# Two demos at once, on a machine whose usual ports are in use. They share the libraries of the tests.
run_neighbours() {
    cargo build "${BUILD[@]}" --workspace --bin demo --example loadgen
    # shellcheck disable=SC2016 # The inner shell expands them.
    ./scripts/lib/with-usual-ports-taken.sh sh -c '"$0" --once & "$0" --once; second=$?; wait $! && exit "$second"' "$debug/demo"
}

# The sections that test the binary that ships.

# Sets TIDEGATE and LOADGEN, unless they are set.
binaries() {
    run_tools
    debug_loadgen
    TIDEGATE=${TIDEGATE:-$(build_shipped)}
    export TIDEGATE
}

debug_loadgen() {
    [ -z "${LOADGEN-}" ] || return 0
    cargo build "${BUILD[@]}" --workspace --bin tidegate --example loadgen
    # For the test that preloads a library, which a static binary ignores.
    export LOADGEN=$debug/examples/loadgen TIDEGATE_DYNAMIC=$debug/tidegate
}

# Sets `released` to the binary of the last release, or to nothing if it cannot be built.
last_release() {
    released=${RELEASED:-$(./scripts/package/build-released.sh)}
    [ -n "$released" ] || skip_unavoidably "tests with the last release" "git is missing, or this clone lacks that commit"
}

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

# acceptance OPTION OF PYTEST...: runs acceptance tests, those of a mixed tier with the last release.
acceptance() {
    binaries
    last_release
    local selection=()
    [ -n "$released" ] || selection=(-k "not mixed_tier")
    RELEASED=$released ./scripts/testbed.sh acceptance "${selection[@]}" "$@"
}

run_untimed() { acceptance --quick -m "not timed"; }

has_namespaces() { { unshare --net true || unshare --user --map-root-user --net true; } 2>/dev/null; }

run_guide() {
    binaries
    if has_namespaces; then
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
    ./scripts/testbed.sh imports "${@:-1-6}"
}

run_chains() {
    binaries
    last_release
    RELEASED=$released ./scripts/testbed.sh chains "$@"
}

run_deb() {
    binaries
    local package=(--binary "$TIDEGATE")
    if [ -d "$scratch/release" ]; then package=(--package "$scratch"/release/tidegate_*.deb); fi
    ./scripts/package/test-deb.sh "${package[@]}"
}
