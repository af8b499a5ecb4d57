# shellcheck shell=bash disable=SC2034,SC2154 # scripts/test.sh and its other files share the variables.
# Provides the programs and binaries of the release gate and the weekly run, and starts the testbed with them. Sourced by scripts/test.sh.

TESTBED_PACKAGES=(
    ip=iproute2 dnsmasq=dnsmasq-base haproxy=haproxy nginx=nginx "$NGINX_STREAM=libnginx-mod-stream" "$FAKETIME=libfaketime" nft=nftables
    sysctl=procps curl=curl jq=jq strace=strace valgrind=valgrind promtool=prometheus docker-compose=docker-compose objdump=binutils
    busybox=busybox mmdebstrap=mmdebstrap "${BROWSER_PACKAGES[@]}"
)

run_tools() {
    need "${QUICK_PACKAGES[@]}" "${TESTBED_PACKAGES[@]}"
    need_python
}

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

optimised_loadgen() {
    [ -z "${LOADGEN-}" ] || return 0
    debug_loadgen
    cargo build "${BUILD[@]}" --features simulation --profile sim --example loadgen
    export LOADGEN=${debug%/*}/sim/examples/loadgen
}

# Sets `released` to the binary of the last release, or to nothing if it cannot be built.
last_release() {
    released=${RELEASED:-$(./scripts/package/build-released.sh)}
    [ -n "$released" ] || skip_unavoidably "tests with the last release" "git is missing, or this clone lacks that commit"
}

has_namespaces() { { unshare --net true || unshare --user --map-root-user --net true; } 2>/dev/null; }

# requires WHAT COMMAND...: succeeds if the command does. Otherwise the section is skipped.
requires() {
    "${@:2}" >/dev/null 2>&1 || { skip "$section_name" "it needs $1" && return 1; }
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

# seeds COUNT: prints a range of seeds.
seeds() { printf '%s-%s\n' "$SEED" "$((SEED + $1 - 1))"; }
