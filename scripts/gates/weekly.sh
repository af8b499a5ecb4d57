# shellcheck shell=bash disable=SC2034,SC2154 # scripts/test.sh and its other files share the variables.
# The sections of the weekly run: measurements, fresh seeds, and what needs an unusual machine. plan.py has their order.
# Sourced by scripts/test.sh.

# The sections that only compute.

# It fetches what the lanes in real time would unpack beside each other's tests. A command does that before it prints its help.
run_programs() {
    binaries
    local command
    # The sections themselves report what is missing.
    for command in names libraries acme; do ./scripts/testbed.sh "$command" --help >/dev/null || true; done
    need_conda_environment rabbitmq rabbitmq-server || true
}

run_dockerfile() {
    engine_for "the build of the Dockerfile" && requires Debian command -v dpkg || return 0
    ./scripts/testbed.sh dockerfile
}

# `simulations` plays more seeds of the skipped test.
run_seeds() { TIDEGATE_SIM_FROM=$SEED TIDEGATE_SIM_SKIP=no_conduct ./scripts/sim.sh 100; }

run_properties() {
    # A stored case of this run would be played by the gates, too.
    PROPTEST_DISABLE_FAILURE_PERSISTENCE=1 PROPTEST_RNG_SEED=$SEED cargo test "${BUILD[@]}" --workspace --lib --test closed --quiet --no-fail-fast
}

run_fuzzers() { ./scripts/fuzz.sh 60; }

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

run_more-chains() { chains "$(seeds 300)"; }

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

run_flood() { names flood; }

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

run_full-acceptance() { acceptance_with full; }

run_demo() { in_real_time cargo demo --once; }

run_closes() { testbed compare closes 1 "$(seeds 2)"; }

run_more-upgrades() { isolated compare upgrades "$(seeds 100)"; }

run_separate() { isolated compare separate "$(seeds 20)"; }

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

# Its results are sums over 55 starts, beside those of HAProxy.
run_emqx-starts() { emqx -k test_starts; }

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
