# shellcheck shell=bash disable=SC2034 # The scripts that source it use the variables.
# The processor that release files are for; sourced after lib/common.sh.

# A version of Rust whose standard library for arm64 is on conda-forge.
CROSS_RUST=1.94.0

# choose_architecture: sets the names of that processor, and the programs that run and strip a binary for it. It is that of this host,
# unless TIDEGATE_ARCHITECTURE is aarch64.
choose_architecture() {
    architecture=$(uname -m)
    if [ "${TIDEGATE_ARCHITECTURE-}" != aarch64 ] || [ "$architecture" = aarch64 ]; then
        rust_target=""
        debian_architecture=$(dpkg --print-architecture)
        emulator=()
        strip="strip"
        return
    fi
    architecture=aarch64
    rust_target=aarch64-unknown-linux-gnu
    debian_architecture=arm64
    # The program itself writes its manual pages.
    emulator=(qemu-aarch64-static)
    strip=aarch64-linux-gnu-strip
    [ -d "$("${RUSTC:-rustc}" --print target-libdir --target "$rust_target")" ] || borrow_cross_compiler || return
    need aarch64-linux-gnu-gcc=gcc-aarch64-linux-gnu /usr/aarch64-linux-gnu/lib/libc.a=libc6-dev-arm64-cross \
        qemu-aarch64-static=qemu-user-static >&2 || return
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
}

# borrow_cross_compiler: makes Cargo use a Rust from conda-forge. The user's toolchain stays as it is.
borrow_cross_compiler() {
    if ! need_conda_environment rust-arm64 "rust=$CROSS_RUST" "rust-std-$rust_target=$CROSS_RUST" >&2; then
        printf 'Rust lacks the target; install it first: rustup target add %s\n' "$rust_target" >&2
        return 1
    fi
    printf 'Rust lacks the target %s, so Rust %s from conda-forge builds for it\n' "$rust_target" "$CROSS_RUST" >&2
    # Its own default for build scripts is conda's C compiler, which is not in PATH.
    export RUSTC=$TIDEGATE_TOOLS/rust-arm64/bin/rustc CARGO_TARGET_X86_64_UNKNOWN_LINUX_GNU_LINKER=cc
}
