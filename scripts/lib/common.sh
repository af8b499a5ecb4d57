# shellcheck shell=bash
# Functions that the scripts share; sourced, not run.

# shellcheck source=scripts/lib/tools.sh
. "$(dirname "${BASH_SOURCE[0]}")/tools.sh"

section_name=""
section_start=0

# section NAME: prints the time of the previous section and begins the next one.
section() {
    section_end
    section_name=$1
    section_start=$SECONDS
    printf '\n==> %s\n' "$section_name"
}

section_end() {
    if [ -n "$section_name" ]; then
        printf '<== %s: %d s\n' "$section_name" "$((SECONDS - section_start))"
    fi
    section_name=""
}

# skip WHAT REASON: reports a test that does not run. test.sh lists it in its last lines, and fails for it in CI.
skip() { record_skip avoidable "$@"; }
# skip_unavoidably WHAT REASON: reports a test that CI cannot run either.
skip_unavoidably() { record_skip unavoidable "$@"; }
record_skip() {
    printf 'skipped: %s: %s\n' "$2" "$3"
    printf '%s %s: %s\n' "$@" >>"${TIDEGATE_SKIPS:-/dev/null}"
}

# build_shipped [RUST TARGET] [FLAG]: builds the binary as it ships, static and with all optimisations, and prints its path.
# shellcheck disable=SC2120 # Most callers take the default.
build_shipped() (
    cd "$scripts_dir/.." || exit
    target=${1:-$(rustc -vV | sed -n 's/^host: //p')}
    # With --target, the flag applies to the program but not to build scripts and procedural macros, which cannot be static.
    RUSTFLAGS="-C target-feature=+crt-static${2:+ $2}" cargo build --locked --profile dist --bin tidegate --target "$target" >&2 || exit
    realpath "${CARGO_TARGET_DIR:-target}/$target/dist/tidegate"
)

# copy_libraries ROOT BINARY ...: copies the shared libraries of the binaries to their usual paths under ROOT. Static binaries
# have none.
copy_libraries() {
    local root=$1 library
    shift
    for library in $(ldd "$@" 2>/dev/null | grep -o '/[^ ):]*\.so[^ ):]*' | sort -u); do
        # ldd also prints the binaries themselves, as headings.
        case " $* " in *" $library "*) continue ;; esac
        install -D -m 0755 "$(readlink -f "$library")" "$root${library#"$TIDEGATE_TOOLS_ROOT"}"
    done
}

# build_image TAG DOCKERFILE CONTEXT: builds an image, and prints the engine's output only if that fails.
build_image() {
    local log
    log=$(docker build --quiet --tag "$1" --file "$2" "$3" 2>&1) || {
        printf '%s\n' "$log" >&2
        return 1
    }
}

# engine_for WHAT: succeeds if a Docker engine responds. Otherwise WHAT is skipped.
engine_for() {
    docker info >/dev/null 2>&1 || { skip "$1" "no Docker engine answers" && return 1; }
}
