# shellcheck shell=bash disable=SC2034 # The scripts that source it use the variables.
# The processor that release files are for; sourced after lib/common.sh.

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
    if [ ! -d "$(rustc --print target-libdir --target "$rust_target")" ]; then
        printf 'Rust lacks the target; install it first: rustup target add %s\n' "$rust_target" >&2
        return 1
    fi
    need aarch64-linux-gnu-gcc=gcc-aarch64-linux-gnu /usr/aarch64-linux-gnu/lib/libc.a=libc6-dev-arm64-cross \
        qemu-aarch64-static=qemu-user-static
    export CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER=aarch64-linux-gnu-gcc
}
