# shellcheck shell=bash
# The profile-guided build, which is the one that ships; sourced after lib/common.sh, in the root of the checkout.

# build_guided: builds the binary twice, the second time for the paths that a training took in the first, and prints its path.
build_guided() (
    local profiles merger counting
    merger=$(profile_merger) || exit
    profiles=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/profiles")
    counting=$(build_shipped "" "-Cprofile-generate=$profiles") || exit
    mkdir -p "$profiles" && rm -f "$profiles"/*.profraw || exit
    TIDEGATE=$counting LLVM_PROFILE_FILE=$profiles/%p.profraw ./scripts/testbed.sh train >&2 || exit
    "$merger" merge --output "$profiles/merged.profdata" "$profiles"/*.profraw || exit
    build_shipped "" "-Cprofile-use=$profiles/merged.profdata"
)

# guidance_obstacle: prints why this toolchain cannot make a guided build, or nothing.
guidance_obstacle() {
    if ! compgen -G "$(rustc --print target-libdir)/libprofiler_builtins-*" >/dev/null; then
        printf 'this Rust has no runtime for profiles; the one from rustup has it\n'
    elif ! profile_merger >/dev/null; then
        printf 'llvm-profdata is missing; install it with: rustup component add llvm-tools\n'
    fi
}

# profile_merger: prints the path of llvm-profdata. It has to be of the same LLVM as the compiler.
profile_merger() {
    local of_rustup major
    of_rustup=$(rustc --print target-libdir)/../bin/llvm-profdata
    major=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
    if [ -x "$of_rustup" ]; then
        printf '%s\n' "$of_rustup"
    elif is_present "llvm-profdata-$major"; then
        command -v "llvm-profdata-$major"
    else
        need_conda_environment llvm "llvm-tools=$major" >&2 || return
        printf '%s\n' "$TIDEGATE_TOOLS/llvm/bin/llvm-profdata"
    fi
}
