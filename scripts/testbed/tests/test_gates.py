"""The release gate with stand-ins for its sections, the quick gate's count, and that no section or command is outside the gates."""

import asyncio
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from gates.plan import PLAN, Plan
from gates.record import Record, Result, State
from gates.runner import Runner

ROOT = Path(__file__).parents[3]
SECTIONS = """
cd "$0"
echo "$1 $SEED" >>ran
case $1 in
red) test -e mended ;;
lacking) echo "skipped: lacking: it needs root" ;;
hanging) test -e mended || { touch hangs; exec sleep 1000; } ;;
esac
"""


def gate(folder, *sections, **options):
    # A shell's background job ignores it, and the sections would inherit that. The gate itself has a handler, too.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    plan = Plan([], [], [], [], [], [], list(sections))
    record = Record(folder, plan.sections())
    return record, lambda: Runner(["sh", "-c", SECTIONS, str(folder)], record, lambda: None, **options).run(plan)


async def test_the_gate_goes_on_after_a_failure_and_repeats_only_what_has_not_passed_with_the_same_seed(tmp_path):
    (tmp_path / "seed").write_text("7")
    record, run = gate(tmp_path, "red", "green", "lacking")
    await run()
    assert record.verdict().endswith(f"has NOT passed on {tmp_path.name}: 1 passed, 1 failed, 1 skipped, 0 not run")

    (tmp_path / "mended").touch()
    await run()
    assert (tmp_path / "ran").read_text().splitlines() == ["red 7", "green 7", "lacking 7", "red 7", "lacking 7"]
    assert f"only in part on {tmp_path.name}, without lacking" in record.verdict() and record.verdict().endswith("after a failure: red")
    assert record.row("red").endswith("earlier failures: 1") and record.row("lacking").endswith("it needs root")


async def test_an_interrupted_section_has_no_result_and_runs_again(tmp_path):
    record, run = gate(tmp_path, "green", "hanging", "last")
    running = asyncio.create_task(run())
    while not (tmp_path / "hangs").exists():
        await asyncio.sleep(0.01)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert record.with_state(State.NOT_RUN) == ["hanging", "last"] and not record.has_passed()

    (tmp_path / "mended").touch()
    await run()
    assert record.has_passed() and record.row("hanging").endswith("unfinished runs: 1")


async def test_a_skip_does_not_undo_a_failure(tmp_path):
    record, run = gate(tmp_path, "lacking")
    record.add("lacking", Result(State.FAILED))
    await run()
    assert record.with_state(State.FAILED) == ["lacking"]


async def test_a_section_that_hangs_fails(tmp_path):
    record, run = gate(tmp_path, "hanging", timeout_s=0.1)
    await run()
    assert record.with_state(State.FAILED) == ["hanging"] and "timed out" in record.table()


@pytest.mark.skipif(not shutil.which("git"), reason="git is missing; install it")
def test_a_result_holds_only_for_its_commit_without_changes(tmp_path, monkeypatch):
    def verdict(*options):
        done = subprocess.run([sys.executable, "-m", "gates", *options], capture_output=True, text=True, check=False)
        assert (done.returncode == 0) == ("gate has passed" in done.stdout)
        return done.stdout.splitlines()[-1]

    def commit(script):
        Path("scripts/test.sh").write_text(f"#!/bin/sh\n{script}\n")
        Path("scripts/test.sh").chmod(0o755)
        subprocess.run("git init -q && git add . && git -c user.name=test -c user.email=test commit -qm test", shell=True, check=True)

    monkeypatch.chdir(tmp_path)
    for name in ("CARGO_TARGET_DIR", "GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", "/dev/null")
    Path("scripts").mkdir()
    # With the real one, a busy machine would starve the sections of the background.
    Path("scripts/chrt").write_text('#!/bin/sh\nshift 2\nexec "$@"\n')
    Path("scripts/chrt").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path / "scripts"), prepend=":")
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
    assert sorted(found(defined, "scripts/gates/release.sh")) == sorted(PLAN.sections())
    for file in ("scripts/gates/quick.sh", "scripts/gates/commit.sh"):
        called = " ".join(found(r"^[^#\n]* sections (.*)", file)).split()
        # `codecs` is a part of `tests`.
        assert set(found(defined, file)) - {"codecs"} == set(called)


def test_every_command_of_the_testbed_is_in_a_gate_or_is_a_documented_measurement():
    in_gates = found(r"^[^#\n]*(?:testbed|testbed\.sh|isolated) ([a-z-]+)", "scripts/gates/commit.sh", "scripts/gates/release.sh")
    measurements = found(r"^\| `./scripts/testbed.sh ([a-z-]+)", "docs/contributors/measuring.md")
    assert set(found(r"^command_([\w-]+)\(\)", "scripts/testbed.sh")) == {*in_gates, *measurements}
