# shellcheck shell=bash disable=SC2034,SC2154 # scripts/test.sh and its other files share the variables.
# The sections of the release gate. Each answers yes or no. plan.py has their order. Sourced by scripts/test.sh.
#
# Each section is one row of the gate's table. It has one test, or uses `each`, so that a failure hides no other one.

# The first of the gate's seeds. The weekly run draws another.
RECORDED_SEED=1798958076000

# The sections that build.

run_shipped() { build_shipped; }

run_debug() { sections tools build; }

run_optimised() {
    optimised_loadgen
    ./scripts/sim.sh --build
}

run_releases() { last_release; }

# The hosts of `packages` and `acme`.
run_systemd-image() { ./scripts/package/test-deb.sh --image; }

run_build-arm64() {
    can_build_for_arm64 || return 0
    arm64_binary
}

can_build_for_arm64() {
    [ -d "$(rustc --print target-libdir --target aarch64-unknown-linux-gnu)" ] ||
        requires "micromamba, or: rustup target add aarch64-unknown-linux-gnu" command -v micromamba
}

# Prints the path of a binary for arm64. TIDEGATE_ARM64 replaces its build.
# It is unoptimised, because the workflow for a tag builds the one that ships, and runs the same test with that.
arm64_binary() (
    [ -z "${TIDEGATE_ARM64-}" ] || exec realpath "$TIDEGATE_ARM64"
    # shellcheck source=scripts/package/architecture.sh
    . scripts/package/architecture.sh
    # In the usual folder, this build would hold the lock that the users of `shipped` need.
    export CARGO_TARGET_DIR=${debug%/*}/arm64 CARGO_PROFILE_DIST_OPT_LEVEL=0 CARGO_PROFILE_DIST_LTO=off CARGO_PROFILE_DIST_CODEGEN_UNITS=16
    TIDEGATE_ARCHITECTURE=aarch64 choose_architecture && build_shipped "$rust_target"
)

# With the compiler that Cargo.toml names as the oldest. It has a folder of its own, and the user's toolchain stays as it is.
run_oldest() {
    local version programs
    version=$(sed -n '/^rust-version = /{s/[^0-9.]//gp;q}' Cargo.toml)
    programs=$TIDEGATE_TOOLS/rust-$version/bin
    requires micromamba command -v micromamba || return 0
    need_conda_environment "rust-$version" "rust=$version"
    "$programs/rustc" --version
    RUSTC=$programs/rustc RUSTFLAGS=-Clinker=cc CARGO_INCREMENTAL=0 "$programs/cargo" check --locked --target-dir "${debug%/*}/oldest" \
        --workspace --all-targets --features simulation
}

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

run_long() { cargo test "${BUILD[@]}" --workspace --quiet --test closed -- --ignored; }

# The sections that measure no time.

# The hundred seeds of the commit gate find only gross regressions, and leave out the tests in full size.
run_simulations() {
    each simulate "1000 "{no_outage,no_conduct} "300 "{no_failover,random_faults,no_arrivals,a_flaw} \
        "1 "{simulation::scale,simulation::limits,scenarios::,storms::}
}

simulate() { TIDEGATE_SIM_FROM=$SEED ./scripts/sim.sh "${1% *}" "${1#* }"; }

run_deploy() {
    binaries
    ./scripts/deploy/check-deploy.sh --binary "$TIDEGATE"
}

# Allocations and heap bytes are counted by tests/cost.rs.
run_syscalls() {
    binaries
    ./scripts/testbed.sh bench --only 'syscalls-*' --contenders tidegate --rounds 1 --check --out "$debug/../cost"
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

chains() {
    binaries
    last_release
    RELEASED=$released ./scripts/testbed.sh chains "$@"
}

run_chains() {
    chains
    # A fresh seed that has found a fault.
    chains 1798886566285
}

# The sections in real time.

# The count for a connection depends on the order of the wake-ups.
run_instructions() {
    binaries
    ./scripts/testbed.sh instructions --check "$TIDEGATE"
}

# The files of a release, and then its Debian package under systemd.
run_packages() {
    binaries
    ./scripts/package/test-release.sh --binary "$TIDEGATE" --out "$scratch/release"
    ./scripts/package/test-deb.sh --package "$scratch"/release/tidegate_*.deb
}

# Two demos at once, on a machine whose usual ports are in use. They share the libraries of the tests.
run_neighbours() {
    cargo build "${BUILD[@]}" --workspace --bin demo --example loadgen
    # shellcheck disable=SC2016 # The inner shell expands them.
    ./scripts/lib/with-usual-ports-taken.sh sh -c '"$0" --once & "$0" --once; second=$?; wait $! && exit "$second"' "$debug/demo"
}

run_timed() {
    run_build
    in_real_time cargo test "${BUILD[@]}" --workspace --lib --test it --test cost --quiet --no-fail-fast -- \
        --ignored --test-threads "$((2 * $(nproc)))"
}

# Its release files, and a tier with TLS under qemu-user. An emulator cannot show faults of memory ordering.
run_arm64() {
    can_build_for_arm64 || return 0
    local binary
    binary=$(arm64_binary)
    in_real_time ./scripts/package/test-release.sh --arm64 --binary "$binary"
}

# The tests that `untimed` leaves out, except those that only have a full size.
run_acceptance() { each acceptance_with "timed and not alone" alone; }

acceptance_with() {
    local options=()
    [ "$1" = full ] || options+=(--quick)
    [ "$1" != alone ] || options+=(--numprocesses=0)
    binaries
    last_release
    in_real_time acceptance "${options[@]}" -m "$1"
}

run_compare() { testbed compare 3 19 26 hang suspend "$(seeds 7)"; }

run_upgrades() { isolated compare upgrades 1-24; }

run_outages() { isolated outages; }

run_containers() {
    engine_for "the cluster of containers" || return 0
    testbed cluster
}

run_compose() {
    engine_for "the Compose files" || return 0
    testbed compose
}

emqx() {
    local image=${EMQX_IMAGE:-emqx/emqx:5.8.9}
    engine_for "real EMQX" && requires "an image: docker pull $image" docker image inspect "$image" || return 0
    testbed emqx "$@"
}

run_emqx() { emqx -k "not test_starts"; }
