# shellcheck shell=bash
# The profile-guided build of scripts/release.sh; sourced after lib/common.sh, in the root of the checkout.

# build_guided: builds the binary twice, the second time for the paths that the benchmark's loads took in the first, and prints its path.
build_guided() (
    local profiles merger counting
    merger=$(profile_merger) || exit
    profiles=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/profiles")
    counting=$(build_shipped "" "-Cprofile-generate=$profiles") || exit
    mkdir -p "$profiles" && rm -f "$profiles"/*.profraw || exit
    TIDEGATE=$counting LLVM_PROFILE_FILE=$profiles/%p.profraw ./scripts/testbed.sh bench --contenders tidegate --rounds 3 \
        --only qos1-plain --only qos1-tls --only 'connect-plain*' --only connect-tls-p256 --only connect-tls-resumed \
        --only bulk-tls-down --out "$profiles/bench" >&2 || exit
    "$merger" merge --output "$profiles/merged.profdata" "$profiles"/*.profraw || exit
    build_shipped "" "-Cprofile-use=$profiles/merged.profdata"
)

# profile_merger: prints the path of llvm-profdata. It has to be of the same LLVM as the compiler.
profile_merger() {
    local of_rustup major
    of_rustup=$(rustc --print target-libdir)/../bin/llvm-profdata
    major=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    if [ -x "$of_rustup" ]; then
        printf '%s\n' "$of_rustup"
    elif need_conda_environment llvm "llvm-tools=$major" >&2; then
        printf '%s\n' "$TIDEGATE_TOOLS/llvm/bin/llvm-profdata"
    else
        printf 'llvm-profdata is missing; install it first: rustup component add llvm-tools\n' >&2
        return 1
    fi
}
