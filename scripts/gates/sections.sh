# shellcheck shell=bash disable=SC2034,SC2154 # scripts/test.sh and its other files share the variables.
# Runs sections, also in the background, and reports what they have skipped. A section is a function run_NAME. Sourced by scripts/test.sh.

sections() {
    local name
    for name in "$@"; do
        section "$name"
        "run_$name"
    done
    section_end
}

# start_job NAME COMMAND...: starts a job in the background.
declare -A job_pids=()
start_job() {
    # Job control gives it a process group, which can be killed as a whole.
    set -m
    (in_job "${@:2}") </dev/null >"$scratch/$1.log" 2>&1 &
    set +m
    job_pids[$1]=$!
}

in_job() {
    section_name=""
    "$@"
}

# wait_job NAME: waits for the job and prints its output.
wait_job() {
    local status=0
    section "$1, in the background"
    wait "${job_pids[$1]}" || status=$?
    # A test that hangs outlives the cargo that was ended for it.
    [ "$status" -eq 0 ] || kill -- "-${job_pids[$1]}" 2>/dev/null || true
    unset "job_pids[$1]"
    sed -E 's/^(==>|<==)/    &/' "$scratch/$1.log"
    section_end
    [ "$status" -eq 0 ] || printf 'FAILED: %s\n' "$1"
    return "$status"
}

# wait_jobs NAME...: waits for each, so that a failure hides no other one.
failed_jobs=""
wait_jobs() {
    local job
    for job in "$@"; do wait_job "$job" || failed_jobs+=" $job"; done
}

finish() {
    local status=$? job
    for pid in "${job_pids[@]}"; do kill -- "-$pid" 2>/dev/null || true; done
    # The jobs remove their containers before they exit.
    wait 2>/dev/null || true
    # They may have failed, too, or name a test that hangs.
    for job in "${!job_pids[@]}"; do
        printf '\n==> the last lines of %s, in the background\n' "$job"
        tail -n 15 "$scratch/$job.log" || true
    done
    if [ "$status" -ne 0 ] && [ -n "$section_name" ]; then printf '\nFAILED or interrupted in: %s\n' "$section_name"; fi
    rm -rf "$scratch"
}

# list_skips: prints them, and fails if CI has skipped what it should have run.
list_skips() {
    printf '\n'
    touch "$TIDEGATE_SKIPS"
    sort -u "$TIDEGATE_SKIPS" | sed 's/^[a-z]*/skipped:/' | tee "$scratch/listed"
    if [ "${CI-}" = true ] && grep -q ^avoidable "$TIDEGATE_SKIPS"; then
        sort -u "$TIDEGATE_SKIPS" | sed -n 's/^avoidable/FAILED, because CI must not skip/p'
        return 1
    fi
}

conclude() {
    list_skips
    if [ -s "$TIDEGATE_SKIPS" ]; then
        printf '%s: %d skipped, the rest passed in %d s\n' "$*" "$(wc -l <"$scratch/listed")" "$SECONDS"
    else
        printf '%s passed in %d s\n' "$*" "$SECONDS"
    fi
}
