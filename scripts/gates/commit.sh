# shellcheck shell=bash disable=SC2034,SC2154 # scripts/test.sh and its other files share the variables.
# What the commit gate adds to the quick gate. It needs only the source, and measures no time. Sourced by scripts/test.sh.

# The simulations get the time in which the others wait.
commit_gate() {
    require_compilers
    start_job simulation with_low_priority sections simulation
    start_job lints sections scripts workflows deny
    quick_jobs
    # It needs the lock of the debug build.
    start_job rust sections clippy docs
    wait_jobs lints rust simulation
    conclude_gate "the commit gate" "$scratch/lints.log"
}

with_low_priority() {
    chrt --idle --pid 0 "$BASHPID"
    "$@"
}

run_scripts() {
    need shellcheck=shellcheck
    need_python
    find scripts .ci deploy -type f \( -name '*.sh' -o -name run \) -print0 | xargs -0 shellcheck --external-sources --source-path=SCRIPTDIR
    ruff check --no-cache scripts
    ruff format --no-cache --check scripts
    # Most commands of the testbed take too long for this gate. At least their imports must work.
    python3 -c 'import pkgutil, testbed
for module in pkgutil.walk_packages(testbed.__path__, "testbed."): __import__(module.name)'
    cargo fmt --all --check
    cargo fmt --manifest-path fuzz/Cargo.toml --check
}

run_workflows() {
    need shellcheck=shellcheck
    if is_present actionlint || need_conda_environment actionlint actionlint; then
        PATH=$PATH:$TIDEGATE_TOOLS/actionlint/bin actionlint -verbose .github/workflows/*.yml
    else
        skip "actionlint" "it is not installed, and micromamba did not provide it"
    fi
}

run_deny() {
    if need_conda cargo-deny=cargo-deny; then
        cargo deny --locked check --hide-inclusion-graph bans licenses sources
    else
        skip "cargo deny" "cargo-deny is not installed, and micromamba did not provide it"
    fi
}

run_clippy() { cargo clippy "${BUILD[@]}" --workspace --all-targets --features simulation -- -D warnings; }

run_docs() { RUSTDOC=$PWD/scripts/lib/doc-warnings.sh cargo test "${BUILD[@]}" --workspace --doc; }

run_simulation() { ./scripts/sim.sh --fixed; }
