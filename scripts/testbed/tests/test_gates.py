"""The release gate with stand-ins for its sections, the quick gate's count, and that no section or command is outside the gates."""

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from gates import findings, measures, plan, runner
from gates.record import Record, Result, State

ROOT = Path(__file__).parents[3]
SECTIONS = """
echo "$1" >>ran
case $1 in
red) test -e mended ;;
soak) test -e mended || { echo "control: a process waits up to 1 ms"; exit 1; } ;;
lacking) echo "skipped: lacking: it needs root" ;;
hanging) test -e mended || { touch hangs; exec sleep 1000; } ;;
esac
"""


@pytest.fixture(autouse=True)
def checkout(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("SEED", "7")
    for name in ("CARGO_TARGET_DIR", "GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    write_script("scripts/test.sh", SECTIONS)


def write_script(name, text):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(f"#!/bin/sh\n{text}\n")
    Path(name).chmod(0o755)


def gate(*sections, commit="abc"):
    # A shell's background job ignores it, and the sections would inherit that. The gate itself has a handler, too.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    folder = Path("target/release-gate", commit)
    folder.mkdir(parents=True)
    record = Record(folder, list(sections), folder.parent)
    return record, lambda: runner.run([[list(sections)]], record, lambda: None)


def ran():
    return Path("ran").read_text().split()


async def test_the_gate_goes_on_after_a_failure_and_repeats_only_what_has_not_passed():
    record, run = gate("red", "green", "lacking")
    await run()
    assert record.verdict().endswith("has NOT passed on abc: 1 passed, 1 failed, 1 skipped, 0 not run")

    Path("mended").touch()
    await run()
    assert ran() == ["red", "green", "lacking", "red", "lacking"]
    assert "only in part on abc, without lacking" in record.verdict() and record.verdict().endswith("after a failure: red")
    assert record.row("lacking").endswith("it needs root")


async def test_a_failure_in_real_time_counts_until_its_test_has_passed_twenty_times_in_a_row(tmp_path):
    def twenty(fails_at):
        Path("runs").write_text("")
        test = ["sh", "-c", f'echo >>"$0"; test "$(wc -l <"$0")" -ne {fails_at}', tmp_path / "runs"]
        environment = os.environ | {"CARGO_TARGET_DIR": str(tmp_path / "target")}
        done = subprocess.run([ROOT / "scripts/test.sh", "--twenty", "soak", *test], env=environment, check=False)
        return done.returncode, len(Path("runs").read_text())

    _, run = gate("soak")
    await run()
    Path("mended").touch()
    await run()
    record, run = gate("soak", commit="next")
    assert twenty(fails_at=20) == (1, 20)
    await run()
    assert ran() == ["soak"] and not record.has_passed()
    assert record.row("soak").endswith("see soak.01.log of abc") and record.verdict().endswith("--twenty SECTION`: soak")

    assert twenty(fails_at=21) == (0, 20)
    assert not record.has_passed()
    await run()
    assert record.has_passed()


async def test_an_interrupted_section_has_no_result_and_runs_again():
    record, run = gate("green", "hanging", "last")
    running = asyncio.create_task(run())
    while not Path("hangs").exists():
        await asyncio.sleep(0.01)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert record.with_state(State.NOT_RUN) == ["hanging", "last"] and not record.has_passed()

    Path("mended").touch()
    await run()
    assert record.has_passed() and record.row("hanging").endswith("(unfinished runs: 1)")


async def test_a_skip_does_not_undo_a_failure():
    record, run = gate("lacking")
    record.add("lacking", Result(State.FAILED))
    await run()
    assert record.with_state(State.FAILED) == ["lacking"]


@pytest.mark.parametrize(("section", "may_be_repeated"), [("conduct", True), ("soak", False)])
async def test_a_section_that_hangs_fails(monkeypatch, section, may_be_repeated):
    monkeypatch.setattr(runner, "TIMEOUT_S", 0.1)
    write_script("scripts/test.sh", "exec sleep 1000")
    record, run = gate(section)
    await run()
    assert record.with_state(State.FAILED) == [section] and "timed out" in record.row(section)
    assert record.is_due(section) == may_be_repeated


async def test_the_control_of_a_section_that_computes_is_no_failure_in_real_time():
    write_script("scripts/test.sh", 'echo "control: an ordinary chain"; exit 1')
    record, run = gate("more-chains")
    await run()
    assert not record.has_passed() and record.is_due("more-chains")


async def test_no_section_in_real_time_begins_before_all_that_compute_have_ended():
    write_script("scripts/test.sh", 'echo "$1" >>ran; sleep 0.01; echo "$1" >>ran')
    record, _ = gate(*plan.sections(plan.GATE))
    await runner.run(plan.GATE, record, lambda: None)
    computing = 2 * plan.sections([plan.BUILDS, plan.COMPUTING])
    assert {"large", "seeds", "conduct", "releases"} < set(computing)
    assert sorted(ran()[: len(computing)]) == sorted(computing)


def search_verdicts(capsys, section, log, released_output=""):
    """Returns whether the search passes, and what it prints. The last release passes seed 1, fails seed 2, and lacks the test of 3."""
    write_script("scripts/package/build-released.sh", 'if [ "$1" = --source ]; then echo "$PWD/old"; else echo old-binary; fi')
    write_script(
        "scripts/testbed.sh",
        """test "$TIDEGATE" = old-binary || exit 2
case $2 in 1) echo "1 of 1 passed" ;; 2) echo "0 of 1 passed; failed: 2"; exit 1 ;; *) echo "0 of 1 passed; no result: 3"; exit 2 ;; esac""",
    )
    write_script(
        "old/scripts/sim.sh",
        """case ${TIDEGATE_SIM_SEED-$TIDEGATE_SIM_FROM} in 1 | 7) echo "test result: ok. 1 passed" ;;
2) cat output; echo "test result: FAILED. 0 passed"; exit 1 ;; *) echo "no test has that in its name"; exit 1 ;; esac""",
    )
    Path("old/output").write_text(released_output)
    record, _ = gate(section)
    record.next_log(section).write_text(log)
    record.add(section, Result(State.FAILED))
    return findings.judge(record), capsys.readouterr().out.splitlines()


@pytest.mark.parametrize("command", ["scripts/testbed.sh chains {}", "TIDEGATE_SIM_SEED={} scripts/sim.sh 1 no_outage"])
@pytest.mark.parametrize(("seed", "verdict"), [(1, "regression"), (2, "old fault"), (3, "no result")])
def test_the_search_fails_unless_the_last_release_has_all_its_findings(capsys, command, seed, verdict):
    has_passed, lines = search_verdicts(capsys, "conduct", f"to replay: {command.format(seed)}\n")
    assert has_passed == (verdict == "old fault")
    assert lines[0] == f"{verdict:11} {command.format(seed)}" and f"{verdict} 1" in lines[1]


def conduct_output(seed, **faults):
    """As the simulation prints a seed that fails, beside another one whose number ends alike."""
    figures = ", ".join(f'{measure}: "{value:.1f}, where 2.9 are allowed"' for measure, value in faults.items())
    return f"""\
test simulation::floor::no_conduct_of_brokers_is_worse_than_behind_plain_proxies ... seed {seed}: {{{figures}}}
  Scenario {{ faulty: 1 }}
seed 1{seed}: {{Wills: "900.0, where 0.0 are allowed"}}
to replay: TIDEGATE_SIM_SEED={seed} scripts/sim.sh 1 no_conduct
"""


@pytest.mark.parametrize("measure", ["SecondsWaited", "NewcomersWaited", "DevicesOut", "ThrownOut", "Wills", "Logins"])
@pytest.mark.parametrize(("now", "verdict"), [(5, "old fault"), (20, "old fault"), (22, "old fault"), (23, "regression")])
def test_a_fault_that_the_last_release_has_too_may_not_grow(capsys, measure, now, verdict):
    log, released = conduct_output(2, **{measure: now}, FinalSpread=18), conduct_output(2, **{measure: 20})
    has_passed, lines = search_verdicts(capsys, "conduct", log, released)
    assert has_passed == (verdict == "old fault") and lines[0].startswith(verdict)
    assert [line.strip() for line in lines[1:-1]] == ([] if has_passed else [f"{measure} is 23, and was 20"])


@pytest.mark.parametrize(("seed", "released"), [(1, {}), (2, {"FinalSpread": 18}), (2, {"Logins": 500})])
def test_a_new_kind_of_harm_is_a_regression_whatever_else_the_last_release_fails(capsys, seed, released):
    has_passed, lines = search_verdicts(capsys, "conduct", conduct_output(seed, ThrownOut=3, FinalSpread=3), conduct_output(2, **released))
    assert not has_passed and lines[0].startswith("regression")
    assert lines[1].strip() == "ThrownOut is 3, and was within its bound"


def test_differences_of_balance_are_only_counted(capsys):
    log = conduct_output(1, GreatestSpread=18, LastingSpread=18) + conduct_output(3, FinalSpread=3)
    has_passed, lines = search_verdicts(capsys, "conduct", log)
    assert has_passed and lines[-1].endswith("regression 0, old fault 0, balance 2, no result 0")


@pytest.mark.parametrize(("seed", "now", "released"), [(2, {}, {"Wills": 3}), (2, {"Wills": 3}, {}), (3, {"Wills": 3}, {})])
def test_without_the_figures_of_both_versions_there_is_no_result(capsys, seed, now, released):
    has_passed, lines = search_verdicts(capsys, "conduct", conduct_output(seed, **now), conduct_output(2, **released))
    assert not has_passed and lines[0].startswith("no result")


def test_the_measures_of_balance_are_the_spreads_of_the_simulation():
    assert set(found(r"check_spread\(Measure::(\w+)", "src/simulation/floor/comparison.rs")) == measures.BALANCE


def test_a_failure_without_a_seed_is_not_hidden_by_an_old_fault(capsys):
    log = "to replay: TIDEGATE_SIM_SEED=2 scripts/sim.sh 1 a_flaw\n\nfailures:\n    floor::a_flaw_of_it\n    fuzz::random_faults\n\n"
    has_passed, lines = search_verdicts(capsys, "seeds", log)
    assert not has_passed
    assert lines[1:] == [
        "regression  TIDEGATE_SIM_FROM=7 scripts/sim.sh 100 fuzz::random_faults",
        "the search with SEED=7 has found: regression 1, old fault 1, balance 0, no result 0",
    ]


def test_a_test_that_names_no_seed_is_not_excused_by_the_last_release(capsys, monkeypatch):
    monkeypatch.setenv("SEED", "2")
    has_passed, lines = search_verdicts(capsys, "seeds", "failures:\n    name::floor::the_name\n\n")
    assert not has_passed and lines[0] == "no result   TIDEGATE_SIM_FROM=2 scripts/sim.sh 100 name::floor::the_name"


@pytest.mark.parametrize("crash", ["process didn't exit successfully: (signal: 6, SIGABRT)", "seed 9 has panicked"])
def test_a_crash_is_not_hidden_by_an_old_fault(capsys, crash):
    log = f"to replay: TIDEGATE_SIM_SEED=2 scripts/sim.sh 1 a_flaw\n{crash}\n"
    has_passed, lines = search_verdicts(capsys, "seeds", log)
    assert not has_passed and lines[-1].endswith("regression 0, old fault 1, balance 0, no result 1")


def test_a_search_whose_build_fails_has_no_result(capsys):
    assert search_verdicts(capsys, "debug", "error\n") == (
        False,
        [
            "no result   debug has a failure that no replay can excuse",
            "the search with SEED=7 has found: regression 0, old fault 0, balance 0, no result 1",
        ],
    )


async def test_an_interrupted_repetition_does_not_replace_the_log_of_a_crash(capsys):
    finding = "to replay: scripts/testbed.sh chains 2"
    write_script("scripts/package/build-released.sh", "echo old-binary")
    write_script("scripts/testbed.sh", 'echo "0 of 1 passed; failed: 2"; exit 1')
    write_script("scripts/test.sh", f'echo "{finding}"; echo "seed 9 has panicked"; exit 1')
    record, run = gate("conduct")
    await run()
    record.next_log("conduct").write_text(f"{finding}\n")

    assert not findings.judge(record)
    assert capsys.readouterr().out.endswith("old fault 1, balance 0, no result 1\n")


@pytest.mark.skipif(not shutil.which("git"), reason="git is missing; install it")
def test_a_resumed_search_keeps_its_findings_and_repeats_what_has_no_verdict():
    def run(*options):
        Path("ran").write_text("")
        return subprocess.run([sys.executable, "-m", "gates", *options], capture_output=True, text=True, check=False).stdout

    write_script("scripts/package/build-released.sh", "echo old-binary")
    write_script("scripts/testbed.sh", 'echo "0 of 1 passed; failed: 2"; exit 1')
    write_script(
        "scripts/test.sh",
        """echo "$1" >>ran
case $1 in
conduct) echo "to replay: scripts/testbed.sh chains 2"; exit 1 ;;
seeds) test -e mended || { echo "to replay: scripts/testbed.sh chains 3"; echo "(signal: 9, SIGKILL)"; exit 1; } ;;
helpers) test -e mended ;;
esac""",
    )
    Path(".gitignore").write_text("target\nran\nmended\n")
    subprocess.run("git init -q && git add . && git -c user.name=test -c user.email=test commit -qm test", shell=True, check=True)
    assert run("--search").endswith("regression 0, old fault 2, balance 0, no result 2\n")

    Path("mended").touch()
    assert run("--search").endswith("regression 0, old fault 1, balance 0, no result 0\n")
    assert ran() == ["helpers", "seeds"]

    # The release gate excuses no finding, so it tries again.
    run()
    run()
    assert ran() == ["conduct"]


@pytest.mark.skipif(not shutil.which("git"), reason="git is missing; install it")
def test_a_result_holds_only_for_its_commit_without_changes():
    def verdict(*options):
        done = subprocess.run([sys.executable, "-m", "gates", *options], capture_output=True, text=True, check=False)
        assert (done.returncode == 0) == ("gate has passed" in done.stdout)
        return done.stdout.splitlines()[-1]

    def commit(script):
        write_script("scripts/test.sh", script)
        subprocess.run("git init -q && git add . && git -c user.name=test -c user.email=test commit -qm test", shell=True, check=True)

    Path(".gitignore").write_text("target\n")
    commit("true")
    assert "has NOT passed" in verdict("--status")
    assert "has passed" in verdict() and "has passed" in verdict("--status")
    Path("new").touch()
    assert "new is not committed" in verdict("--status")

    commit("touch edited")
    assert "edited is not committed" in verdict()
    Path("edited").unlink()
    assert ": 0 passed" in verdict("--status")


@pytest.mark.parametrize(
    ("output", "skipped", "status", "expected"),
    [
        ("test result: ok. 5 passed; 0 failed; 2 ignored\n3 passed, 1 skipped in 0.5s\n", 2, 0, "7 passed, 0 failed, 2 skipped"),
        (
            "test result: FAILED. 5 passed; 2 failed\n1 failed, 3 passed, 1 error in 61.0s (0:01:01)\n",
            0,
            1,
            "8 passed, 4 failed, 0 skipped",
        ),
        ("skipped: the tier: install mosquitto\ntest result: ok. 5 passed; 0 failed\n", 2, 0, "4 passed, 0 failed, 2 skipped"),
        ("running 9 tests\n..", 0, 1, "0 passed, 1 failed, 0 skipped"),
    ],
)
def test_the_count_adds_up_both_runners(output, skipped, status, expected):
    command = ["awk", "-v", f"skipped={skipped}", "-v", f"status={status}", "-f", ROOT / "scripts/gates/count.awk"]
    assert subprocess.check_output(command, input=output, text=True) == expected + "\n"


def found(pattern, *files):
    return [each for file in files for each in re.findall(pattern, (ROOT / file).read_text(), re.MULTILINE)]


def test_every_section_is_in_its_gate():
    defined = r"^run_([\w-]+)\(\)"
    assert sorted(found(defined, "scripts/gates/release.sh")) == sorted(plan.sections(plan.GATE))
    for file in ("scripts/gates/quick.sh", "scripts/gates/commit.sh"):
        called = " ".join(found(r"^[^#\n]* sections (.*)", file)).split()
        # `codecs` is a part of `tests`.
        assert set(found(defined, file)) - {"codecs"} == set(called)


def test_the_search_has_every_section_that_takes_seeds():
    functions = re.split(r"^run_", (ROOT / "scripts/gates/release.sh").read_text(), flags=re.MULTILINE)[1:]
    seeded = {text.partition("(")[0] for text in functions if "$SEED" in text or "$(seeds " in text}
    assert seeded == set(plan.sections(plan.SEARCH)) - set(plan.sections([plan.BUILDS]))


def test_every_command_of_the_testbed_is_in_a_gate_or_is_a_documented_measurement():
    in_gates = found(r"^[^#\n]*(?:testbed|testbed\.sh|isolated) ([a-z-]+)", "scripts/gates/commit.sh", "scripts/gates/release.sh")
    measurements = found(r"^\| `./scripts/testbed.sh ([a-z-]+)", "docs/contributors/measuring.md")
    assert set(found(r"^command_([\w-]+)\(\)", "scripts/testbed.sh")) == {*in_gates, *measurements}
