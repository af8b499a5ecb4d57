# shellcheck shell=bash disable=SC2034,SC2154 # scripts/test.sh and its other files share the variables.
# The sections of the release gate. plan.py has their order. Sourced by scripts/test.sh.
#
# Each section is one row of the gate's table. It has one test, or uses `each`, so that a failure hides no other one.

# The first of the gate's seeds. The search draws another.
RECORDED_SEED=1798958076000

# seeds COUNT: prints a range of seeds. A finding of the search is recorded by adding its seed to the section.
seeds() { printf '%s-%s\n' "$SEED" "$((SEED + $1 - 1))"; }

# each COMMAND ARGUMENT...: runs the command once for each argument, and fails at the end if one run has failed.
each() {
    local argument failed=()
    for argument in "${@:2}"; do
        # In a condition, the command's own failures would not end it.
        set +e
        (set -e && "$1" "$argument")
        # shellcheck disable=SC2181 # See above.
        [ $? -eq 0 ] || failed+=("$argument")
        set -e
    done
    [ "${#failed[@]}" -eq 0 ] || { printf 'FAILED: %s\n' "${failed[@]}" && return 1; }
}

# in_real_time COMMAND...: runs the command. If that fails, a control prints whether the machine is fit for such a test.
in_real_time() {
    "$@" || { ./scripts/testbed.sh busy; return 1; }
}

# testbed COMMAND [ARGUMENT]...: runs it in real time with the binary that ships.
testbed() {
    optimised_loadgen
    binaries
    in_real_time ./scripts/testbed.sh "$@"
}

# isolated COMMAND [ARGUMENT]...: the same for one that needs a network of its own, if only because its neighbours have the same ports.
isolated() {
    requires "the right to a network namespace" has_namespaces || return 0
    testbed "$@"
}

optimised_loadgen() {
    [ -z "${LOADGEN-}" ] || return 0
    debug_loadgen
    cargo build "${BUILD[@]}" --features simulation --profile sim --example loadgen
    export LOADGEN=${debug%/*}/sim/examples/loadgen
}

# requires WHAT COMMAND...: succeeds if the command does. Otherwise the section is skipped.
requires() {
    "${@:2}" >/dev/null 2>&1 || { skip "$section_name" "it needs $1" && return 1; }
}

# The sections that only compute.

run_shipped() { build_shipped; }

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

run_debug() { sections tools build; }

run_helpers() {
    optimised_loadgen
    ./scripts/sim.sh --build
}

run_releases() {
    last_release
}

# It fetches what the lanes in real time would unpack beside each other's tests. A command does that before it prints its help.
run_programs() {
    binaries
    local command
    # The sections themselves report what is missing.
    for command in names libraries acme; do ./scripts/testbed.sh "$command" --help >/dev/null || true; done
    need_conda_environment rabbitmq rabbitmq-server || true
}

# The hosts of `acme`.
run_systemd-image() { ./scripts/package/test-deb.sh --image; }

run_dockerfile() {
    engine_for "the build of the Dockerfile" && requires Debian command -v dpkg || return 0
    ./scripts/testbed.sh dockerfile
}

# `conduct` plays more seeds of the skipped test. findings.py has this count, too.
run_seeds() { TIDEGATE_SIM_FROM=$SEED TIDEGATE_SIM_SKIP=no_conduct ./scripts/sim.sh 100; }

run_conduct() { TIDEGATE_SIM_FROM=$SEED ./scripts/sim.sh 1000 no_conduct; }

run_properties() {
    # A stored case of the search would be played by the gate, too.
    PROPTEST_DISABLE_FAILURE_PERSISTENCE=1 PROPTEST_RNG_SEED=$SEED cargo test "${BUILD[@]}" --workspace --lib --test closed --quiet --no-fail-fast
}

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

run_advisories() {
    requires "cargo-deny or micromamba" need_conda cargo-deny=cargo-deny || return 0
    if ! cargo deny --locked fetch db 2>&1 | tee "$scratch/fetch"; then
        grep --quiet --ignore-case --extended-regexp 'resolve host|error sending request|failed to connect' "$scratch/fetch"
        skip advisories "it needs the advisory database, from the internet"
        return
    fi
    cargo deny --locked check advisories
}

large() {
    requires "an x86-64 host" test "$(uname -m)" = x86_64 || return 0
    optimised_loadgen
    binaries
    ./scripts/testbed.sh large "$@"
}

# in_both_modes COMMAND...: runs it as it is, and then with --holds.
in_both_modes() {
    local command=("$@")
    each in_mode defaults holds
}

in_mode() { if [ "$1" = holds ]; then "${command[@]}" --holds; else "${command[@]}"; fi; }

run_large() { in_both_modes large day; }

run_firmware() { large firmware; }

run_more-imports() { run_imports "$(seeds 10)"; }

run_more-chains() { run_chains "$(seeds 300)" 1798886566285; }

# The sections in real time.

kubernetes() {
    [ -e /sys/fs/cgroup/cpuset/cpuset.cpus ] || { skip_unavoidably "$section_name" "it needs cgroup v1" && return; }
    requires root test "$EUID" = 0 && requires micromamba command -v micromamba && engine_for "$section_name" || return 0
    testbed kubernetes "$@"
}

run_kubernetes() { kubernetes -k "not on_ipv6"; }

run_kubernetes-ipv6() { kubernetes --ipv6; }

names() {
    requires root unshare --mount true || return 0
    isolated names "$@"
}

run_names() { names --without flood --jobs 2; }

run_acme() {
    requires root test "$EUID" = 0 && engine_for "the recipe for ACME" || return 0
    isolated acme
}

run_soak() { in_both_modes isolated soak 300 --seed "$SEED"; }

run_everyday() { isolated problems everyday 300; }

run_incidents() { isolated problems incidents; }

run_libraries() {
    requires Node.js command -v node || return 0
    isolated libraries
}

run_split() {
    requires micromamba command -v micromamba || return 0
    isolated split
}

run_timed() {
    run_build
    in_real_time cargo test "${BUILD[@]}" --workspace --lib --test it --quiet --no-fail-fast -- --ignored --test-threads "$((2 * $(nproc)))"
}

# Its release files, and a tier with TLS under qemu-user. An emulator cannot show faults of memory ordering.
run_arm64() {
    can_build_for_arm64 || return 0
    local binary
    binary=$(arm64_binary)
    in_real_time ./scripts/package/test-release.sh --arm64 --binary "$binary"
}

run_demo() { in_real_time cargo demo --once; }

# The tests that `untimed` leaves out. Their full sizes are a measurement: scripts/testbed.sh acceptance.
run_acceptance() { each acceptance_with "timed and not alone" alone full; }

acceptance_with() {
    local options=()
    [ "$1" = full ] || options+=(--quick)
    [ "$1" != alone ] || options+=(--numprocesses=0)
    binaries
    last_release
    in_real_time acceptance "${options[@]}" -m "$1"
}

run_compare() { testbed compare 3 19 26 hang suspend "$(seeds 7)"; }

run_closes() { testbed compare closes 1 "$(seeds 2)"; }

run_separate() { isolated compare separate "$(seeds 20)"; }

run_outages() { isolated outages; }

run_distance() {
    requires /dev/net/tun test -w /dev/net/tun || return 0
    isolated distance
}

run_ports() {
    requires "Linux 6.8" sort --check --version-sort <<<6.8$'\n'"$(uname -r)" || return 0
    isolated ports
}

run_fairness() { testbed fairness --quick --out "$debug/../fairness"; }

run_storm() { testbed storm; }

run_scale() { isolated scale; }

run_flood() { names flood; }

run_containers() {
    engine_for "the cluster of containers" || return 0
    testbed cluster
}

run_compose() {
    engine_for "the Compose files" || return 0
    testbed compose
}

run_emqx() {
    local image=${EMQX_IMAGE:-emqx/emqx:5.8.9}
    engine_for "real EMQX" && requires "an image: docker pull $image" docker image inspect "$image" || return 0
    testbed emqx
}

run_memory() {
    engine_for "a container with a memory limit" || return 0
    testbed memory
}

devices() {
    last_release
    RELEASED=$released testbed devices "$@"
}

# Each range gives each of the nine TLS libraries 17 combinations.
run_devices() { devices 1-153 "$(seeds 153)"; }

run_resumption() { devices resumption; }

run_lookups() { isolated lookups "$(seeds 200)"; }

# The loads for the profile-guided build have to work before a release needs them. This binary writes no profile.
run_training() { LLVM_PROFILE_FILE=$scratch/%p.profraw testbed train; }
