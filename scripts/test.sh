#!/usr/bin/env bash
# Runs the tests: ./scripts/test.sh [--steady | --release | --search | --all | --twenty SECTION [COMMAND] | --list | SECTION...]
#
# (nothing)  the quick gate: unit tests, integration tests and one tier with mosquitto, all unoptimised. The last line counts the tests.
# --steady   what the commit gate, .ci/run, adds to the quick gate: lints, simulations, and tests of the binary that ships
# --release  the release gate: recorded seeds, real time, HAProxy, containers. Run it again to resume it; `--release --status` prints its table.
# --all      these three in a row
# --search   plays fresh seeds, and each that fails with the last release, too. It fails on a regression. SEED repeats or resumes a search.
# --twenty   lets a section that has failed in real time count again, if the failed test's COMMAND, or else the section, passes 20 times in a row
# SECTION    only these. They take the binaries in TIDEGATE, LOADGEN and RELEASED, if set, instead of building them.
#            SEED replaces the first of the recorded seeds.
#
# It installs nothing and needs no root: missing programs are unpacked into target/tools. The last lines name each test that was skipped,
# and what would let it run. The quick gate needs no particular port.
# With CI=true, a skip that a better machine would avoid is a failure.
set -euo pipefail
# First, because the bash of macOS cannot read the files below.
if [ "$(uname -s)" != Linux ]; then
    echo "tidegate runs only on Linux, so use Docker on this system: \`docker compose up\` starts a test cluster." >&2
    exit 1
fi
# They are relative to the caller's folder.
for name in TIDEGATE LOADGEN RELEASED; do
    if [[ ${!name-} == [^/]* ]]; then export "$name=$PWD/${!name}"; fi
done
CDPATH='' cd "$(dirname "$0")/.."
# shellcheck source=scripts/lib/common.sh
. scripts/lib/common.sh
# shellcheck source=scripts/lib/machine.sh
. scripts/lib/machine.sh
# shellcheck source=scripts/gates/sections.sh
. scripts/gates/sections.sh
# shellcheck source=scripts/gates/quick.sh
. scripts/gates/quick.sh
# shellcheck source=scripts/gates/commit.sh
. scripts/gates/commit.sh
# shellcheck source=scripts/gates/release.sh
. scripts/gates/release.sh

# As in the demo, whose crates the tests then reuse. CARGO_INCREMENTAL=1 makes the first build slower, and those after an edit quicker.
export CARGO_PROFILE_DEV_INCREMENTAL=false CARGO_PROFILE_SIM_INCREMENTAL=false
# CI builds once, so incremental state would only cost time.
if [ -n "${CI-}" ]; then export CARGO_INCREMENTAL=0; fi
# The result depends on the commit alone. `cargo test` by itself searches new cases in each run.
export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
raise_descriptor_limit
export RUST_TEST_THREADS=${RUST_TEST_THREADS:-$(test_threads)}
# They would reach the processes under test. `tidegate init` tells its user to export the first two, and a terminal may have those of systemd.
unset TIDEGATE_ADMIN TIDEGATE_TOKEN_FILE TIDEGATE_CONFIG TIDEGATE_FAULTS NOTIFY_SOCKET WATCHDOG_USEC RUNTIME_DIRECTORY STATE_DIRECTORY

reject() {
    printf '%s\n' "$1" >&2
    exit 64
}

if [ "$*" = --search ]; then export SEED=${SEED:-$(date +%s)000}; else export SEED=${SEED:-$RECORDED_SEED}; fi
[[ $SEED =~ ^[1-9][0-9]*$ ]] || reject "SEED is no positive number: $SEED"
case "$*" in
--list)
    for gate in quick commit release; do
        printf '%s gate:\n' "$gate"
        sed -n 's/^run_\([a-z0-9-]*\)() .*/  \1/p' "scripts/gates/$gate.sh"
    done
    exit
    ;;
--help | -h) exec sed -n '2,/^set /s/^# \?//p' scripts/test.sh ;;
--all)
    [ -z "$(git status --porcelain)" ] || reject "the release gate needs a checkout without changes"
    .ci/run
    exec scripts/test.sh --release
    ;;
"" | --steady | --release | "--release --status" | --search | "--twenty "*)
    # A gate tests this checkout, with its own seeds, and writes no expected results.
    unset TIDEGATE LOADGEN RELEASED UPDATE "${!TIDEGATE_SIM_@}"
    [ "$*" = --search ] || SEED=$RECORDED_SEED
    ;;
-* | *" -"*) reject "usage: $0 [--steady | --release [--status] | --search | --all | --twenty SECTION [COMMAND] | --list | --help | SECTION...]" ;;
*)
    for name in "$@"; do
        declare -F -- "run_$name" >/dev/null || reject "no section \"$name\"; --list names them"
    done
    [ -z "${TIDEGATE-}" ] || "$TIDEGATE" --version >/dev/null || reject "TIDEGATE is no working binary: $TIDEGATE"
    ;;
esac

if [ "${1-}" = --twenty ]; then
    declare -F -- "run_${2-}" >/dev/null || reject "no section \"${2-}\"; --list names them"
    # With CI=true, a skip is no pass.
    [ $# -gt 2 ] || set -- "$@" env CI=true scripts/test.sh "$2"
    for run in {1..20}; do "${@:3}" || { printf 'run %d of 20 has FAILED\n' "$run" && exit 1; }; done
    rm -f "${debug%/*}/release-gate/$2.failed"
    exec printf '%s counts again; this has passed 20 times in a row: %s\n' "$2" "${*:3}"
elif [[ ${1-} == --release || ${1-} == --search ]]; then
    # Outside of the virtual environment, pyenv's python3 would put itself first in the PATH of all sections.
    if [ $# -eq 1 ]; then need_python; else need python3=python3; fi
    exec python3 -u -m gates "$@"
fi

scratch=$(mktemp -d)
trap finish EXIT
trap 'exit 130' INT TERM
export TIDEGATE_SKIPS=$scratch/skips PYTEST_PLUGINS=testbed.machine
printf 'The tests install nothing. Programs that they need and do not find are downloaded into %s.\n' "$TIDEGATE_TOOLS"
case "$*" in
"") quick_gate ;;
--steady)
    steady_sections
    conclude "the steady sections"
    ;;
*)
    sections "$@"
    conclude "$@"
    ;;
esac
