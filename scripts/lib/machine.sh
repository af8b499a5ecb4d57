# shellcheck shell=bash
# Fits the quick gate to the machine: its compilers, cores, open files and programs. Sourced by scripts/test.sh after lib/common.sh.

# Ends the script if the build cannot work. An old Cargo would complain about a feature in Cargo.toml, and not about its own version.
require_compilers() {
    local wanted found
    wanted=$(sed -n 's/^rust-version = "1\.\([0-9]*\).*/\1/p' Cargo.toml | head -n 1)
    found=$(cargo --version 2>/dev/null | sed -n 's/^cargo 1\.\([0-9]*\).*/\1/p') || true
    if [ "${found:-0}" -lt "$wanted" ]; then
        printf 'The tests need Rust 1.%s or later, and this machine has %s. Get it from https://rustup.rs, or run "rustup update".\n' \
            "$wanted" "$([ -n "$found" ] && echo "1.$found" || echo none)" >&2
        exit 1
    fi
    if [ -z "${CC-}" ] && ! is_present cc; then
        printf 'The tests need a C compiler. Install gcc or clang.\n' >&2
        exit 1
    fi
}

# The tests of one program share its limit of open files. The usual soft limit of 1024 is too low for the threads of a large machine.
raise_descriptor_limit() {
    local enough=8192 soft
    soft=$(ulimit -Sn)
    if [ "$soft" != unlimited ] && [ "$soft" -lt "$enough" ]; then ulimit -Sn "$enough" 2>/dev/null || ulimit -Sn "$(ulimit -Hn)"; fi
}

# Prints how many tests run at once: four for each core, because most integration tests wait most of the time.
test_threads() {
    local cores threads quota period descriptors
    cores=$(nproc)
    # nproc ignores the CPU limit of a container.
    if { read -r quota period </sys/fs/cgroup/cpu.max; } 2>/dev/null && [ "$quota" != max ] && ((quota < cores * period)); then
        cores=$(((quota + period - 1) / period))
    fi
    # More would not end sooner than the longest test.
    threads=$((cores < 8 ? 4 * cores : 32))
    # A test with an instance and its clients has up to a few hundred open files, and most have a few dozen.
    descriptors=$(ulimit -Sn)
    if [ "$descriptors" != unlimited ] && ((threads * 128 > descriptors)); then threads=$(((descriptors + 127) / 128)); fi
    printf '%d\n' "$threads"
}

# programs_for WHAT PROGRAM=PACKAGE...: succeeds if `need` provides the programs. Otherwise WHAT is skipped.
programs_for() {
    need "${@:2}" && return
    local missing installed
    missing=$(missing_packages "${@:2}" | xargs)
    if [ "$missing" = mosquitto ] && installed=$(command -v mosquitto); then
        skip "$1" "$installed cannot read a configuration file in ${TMPDIR:-/tmp}, as under AppArmor; put another mosquitto first in PATH"
    else
        skip "$1" "programs are missing; install these packages, here with Debian's names: $missing"
    fi
    return 1
}

# pytest_for WHAT: succeeds if pytest can run. Otherwise WHAT is skipped.
pytest_for() {
    programs_for "$1" python3=python3 flock=util-linux || return
    if ! python3 -c 'import sys; sys.exit(sys.version_info < (3, 11))'; then
        skip "$1" "python3 is too old; put Python 3.11 or later first in PATH"
        return 1
    fi
    need_pytest && return
    skip "$1" "pytest could not be installed; give Python its modules venv and pip, and access to PyPI"
    return 1
}
