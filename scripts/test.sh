#!/usr/bin/env bash
# Runs the tests: ./scripts/test.sh [--commit | --release [--status] | --weekly | --list | SECTION...]
#
# (nothing)  the quick gate: unit tests, integration tests and one tier with mosquitto, all unoptimised. The last line counts the tests.
# --commit   the commit gate, which .ci/run starts: the quick gate, the lints and the simulations
# --release  the release gate: the binary that ships, its packages, the last release, real time, HAProxy and containers.
#            With --status, it only prints its table for this commit.
# --weekly   measurements, fresh seeds, Kubernetes and the large guest. It reports, and a failed section does not make it fail.
# SECTION    only these. They take the binaries in TIDEGATE, LOADGEN and RELEASED, if set, instead of building them.
#            SEED is the first of their seeds.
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
# shellcheck source=scripts/gates/programs.sh
. scripts/gates/programs.sh
# shellcheck source=scripts/gates/release.sh
. scripts/gates/release.sh
# shellcheck source=scripts/gates/weekly.sh
. scripts/gates/weekly.sh

# As in the demo, whose crates the tests then reuse. CARGO_INCREMENTAL=1 makes the first build slower, and those after an edit quicker.
export CARGO_PROFILE_DEV_INCREMENTAL=false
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

if [ "$*" = --weekly ]; then export SEED=${SEED:-$(date +%s)000}; else export SEED=${SEED:-$RECORDED_SEED}; fi
[[ $SEED =~ ^[1-9][0-9]*$ ]] || reject "SEED is no positive number: $SEED"
case "$*" in
--list)
    for gate in quick commit programs release weekly; do
        printf '%s:\n' "$gate"
        sed -n 's/^run_\([a-z0-9-]*\)() .*/  \1/p' "scripts/gates/$gate.sh"
    done
    exit
    ;;
--help | -h) exec sed -n '2,/^set /s/^# \?//p' scripts/test.sh ;;
"" | --commit | --release | "--release --status" | --weekly)
    # A gate tests this checkout, with its own seeds, and writes no expected results.
    unset TIDEGATE LOADGEN RELEASED UPDATE "${!TIDEGATE_SIM_@}"
    [ "$*" = --weekly ] || SEED=$RECORDED_SEED
    ;;
-* | *" -"*) reject "usage: $0 [--commit | --release [--status] | --weekly | --list | --help | SECTION...]" ;;
*)
    for name in "$@"; do
        declare -F -- "run_$name" >/dev/null || reject "no section \"$name\"; --list names them"
    done
    [ -z "${TIDEGATE-}" ] || "$TIDEGATE" --version >/dev/null || reject "TIDEGATE is no working binary: $TIDEGATE"
    ;;
esac

if [[ ${1-} == --release || ${1-} == --weekly ]]; then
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
--commit) commit_gate ;;
*)
    sections "$@"
    conclude "$@"
    ;;
esac
