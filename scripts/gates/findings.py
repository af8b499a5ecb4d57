"""Plays each finding of the search with the last release. One that passes there, or harms clients less, is a regression.

A measure of `conduct` has grown if the last release kept it within its bound, or if it is more than a tenth higher than there. For the
other tests, it is not compared how the two versions fail. A simulation is replayed in the release's own source, so after a change of its
generator the seed may mean another scenario there. The testbed takes an unoptimised binary of the release, which can fail a test in real
time only because it is slow.
"""

import os
import re
import subprocess
from collections import Counter

from . import measures
from .record import Record, State

# These commands play a test in Rust that has failed without naming a seed.
WHOLE_TESTS = {
    "seeds": "TIDEGATE_SIM_FROM={seed} scripts/sim.sh 100 {test}",
    "properties": "PROPTEST_DISABLE_FAILURE_PERSISTENCE=1 PROPTEST_RNG_SEED={seed} "
    "cargo test --locked --no-default-features --workspace --lib --test closed -- --exact {test}",
}
REGRESSION, OLD, BALANCE, NO_RESULT = "regression", "old fault", "balance", "no result"


def findings(section: str, log: str) -> list[str]:
    """Returns the command that plays each."""
    found = list(dict.fromkeys(re.findall(r"^to replay: (.+)", log, re.MULTILINE)))
    failed_tests = " ".join(re.findall(r"^failures:\n((?:    \S+\n)+)", log, re.MULTILINE)).split() if section in WHOLE_TESTS else []
    unnamed = [test for test in failed_tests if not any(command.split()[-1] in test for command in found)]
    return found + [WHOLE_TESTS[section].format(seed=os.environ["SEED"], test=test) for test in unnamed]


def has_all_findings(record: Record, section: str) -> bool:
    """Whether a failed section has played all its seeds. After a failed build, a crash or a timeout, some have no verdict."""
    log = record.latest_output(section)
    has_ended_early = re.search(r"\(signal: |seed \d+ has panicked", log) or "timed out" in record.latest(section).note
    return bool(findings(section, log)) and not has_ended_early


def kept_sections(record: Record) -> list[str]:
    """Returns the failed sections that a resumed search does not repeat, because the same seeds would give the same findings."""
    return [section for section in record.with_state(State.FAILED) if has_all_findings(record, section)]


def replay(command: str, record: Record) -> tuple[str, str]:
    """Returns a verdict by whether the last release fails at all, and the output.

    The testbed of this commit takes the release's binary. A test in Rust runs in the release's source.
    """
    is_testbed = command.startswith("scripts/testbed.sh ")
    built = subprocess.check_output(["scripts/package/build-released.sh", *([] if is_testbed else ["--source"])], text=True).strip()
    if not built:
        return NO_RESULT, ""
    place = [f"TIDEGATE={built}"] if is_testbed else [f"--chdir={built}", "CARGO_TARGET_DIR=target"]
    done = subprocess.run(
        ["env", *place, *command.split()], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, errors="replace", check=False
    )
    record.next_log("replay").write_text(f"{command}\n{done.stdout}")
    # The exit code is not enough, because the release may lack the test, or fail to build.
    verdict, proof = (OLD, r"test result: FAILED|passed; failed: ") if done.returncode else (REGRESSION, r"[1-9]\d* passed")
    has_result = re.search(proof, done.stdout) and "no result:" not in done.stdout
    return verdict if has_result else NO_RESULT, done.stdout


def judge_finding(command: str, log: str, record: Record) -> tuple[str, list[str]]:
    """Returns the verdict, and the measures that have grown."""
    faults = measures.faults(command, log)
    if faults and faults.keys() <= measures.BALANCE:
        return BALANCE, []
    verdict, output = replay(command, record)
    # A whole test may stop at its first failure, and the release may fail it at another seed.
    if verdict == OLD and f"to replay: {command}" not in log:
        return NO_RESULT, []
    if faults is None or verdict == NO_RESULT:
        return verdict, []
    released = measures.faults(command, output) or {}
    # Both fail, but one has printed no figures.
    if verdict == OLD and not (faults and released):
        return NO_RESULT, []
    grown = measures.growth(faults, released)
    return REGRESSION if grown else verdict, grown


def judge(record: Record) -> bool:
    """Prints the findings and their sum. Returns whether each is an old fault, or only one of balance."""
    counts = Counter({REGRESSION: 0, OLD: 0, BALANCE: 0, NO_RESULT: len(record.with_state(State.NOT_RUN))})
    for section in record.with_state(State.FAILED):
        log = record.latest_output(section)
        for command in findings(section, log):
            verdict, grown = judge_finding(command, log, record)
            counts[verdict] += 1
            print(f"{verdict:<11} {command}", *grown, sep="\n" + " " * 14)
        if not has_all_findings(record, section):
            counts[NO_RESULT] += 1
            print(f"{NO_RESULT:<11} {section} has a failure that no replay can excuse")
    sums = [f"{name} {count}" for name, count in counts.items()] + [f"{name} skipped" for name in record.with_state(State.SKIPPED)]
    print(f"the search with SEED={os.environ['SEED']} has found: {', '.join(sums)}")
    return not counts[REGRESSION] and not counts[NO_RESULT]
