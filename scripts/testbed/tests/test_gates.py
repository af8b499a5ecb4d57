"""The release gate and the weekly run with stand-ins for their sections, the count of tests, and that nothing is outside the gates."""

import asyncio
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from gates import plan, report, runner

ROOT = Path(__file__).parents[3]
SECTIONS = """
echo "$1" >>ran
case $1 in
red) exit 1 ;;
slowed) echo "control: the machine is too busy"; exit 1 ;;
lacking) echo "skipped: lacking: it needs root" ;;
hanging) touch hangs; exec sleep 1000 ;;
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


def run(*sections):
    # A shell's background job ignores it, and the sections would inherit that. The gate itself has a handler, too.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    return runner.run([[list(sections)]], Path(), lambda: None)


def ran():
    return Path("ran").read_text().split()


async def test_the_gate_goes_on_after_a_failure_and_names_what_it_has_skipped():
    results = await run("red", "slowed", "green", "lacking")
    assert [result.note for result in results] == ["see red.log", "on a busy machine; see slowed.log", "", "lacking: it needs root"]
    assert report.counts(results) == "1 passed, 2 failed, 1 skipped"
    assert report.release_verdict(results, "abc").endswith("has NOT passed on abc")
    assert report.release_verdict(results[2:], "abc").endswith("only in part on abc, without lacking")


async def test_an_interruption_ends_the_section_and_begins_no_other():
    running = asyncio.create_task(run("green", "hanging", "last"))
    while not Path("hangs").exists():
        await asyncio.sleep(0.01)
    running.cancel()
    with pytest.raises(asyncio.CancelledError):
        await running
    assert ran() == ["green", "hanging"]


async def test_a_section_that_hangs_fails(monkeypatch):
    monkeypatch.setattr(runner, "TIMEOUT_S", 0.1)
    [result] = await run("hanging")
    assert result.state == report.State.FAILED and "timed out" in result.row()


async def test_no_stage_begins_before_all_lanes_of_the_one_before_have_ended():
    write_script("scripts/test.sh", 'test "$1" != slow || sleep 0.1; echo "$1" >>ran')
    await runner.run([[["slow"], ["quick"]], [["next"]]], Path(), lambda: None)
    assert ran()[-1] == "next"


def last_line(*options):
    Path("ran").write_text("")
    done = subprocess.run([sys.executable, "-m", "gates", *options], capture_output=True, text=True, check=False)
    return done.returncode, done.stdout.splitlines()[-1]


def commit(script):
    Path(".gitignore").write_text("target\nran\nbroken\n")
    write_script("scripts/test.sh", script)
    subprocess.run("git init -q && git add . && git -c user.name=test -c user.email=test commit -qm test", shell=True, check=True)


def verdict(*options):
    code, line = last_line("--release", *options)
    assert (code == 0) == ("gate has passed" in line)
    return line


@pytest.mark.skipif(not shutil.which("git"), reason="git is missing; install it")
def test_a_result_holds_only_for_its_commit_without_changes():
    commit("true")
    assert "has NOT passed" in verdict("--status")
    assert "has passed" in verdict() and "has passed" in verdict("--status")
    Path("new").touch()
    assert "new is not committed" in verdict("--status")

    commit("touch edited")
    assert "edited is not committed" in verdict()
    Path("edited").unlink()
    assert "has not run to its end" in verdict("--status")


@pytest.mark.skipif(not shutil.which("git"), reason="git is missing; install it")
def test_the_release_gate_passes_only_in_one_piece():
    commit('echo "$1" >>ran; test "$1" != timed || test ! -e broken')
    Path("broken").touch()
    assert "has NOT passed" in verdict() and "1 failed" in verdict("--status")

    Path("broken").unlink()
    assert "has passed" in verdict()
    assert sorted(ran()) == sorted(plan.sections(plan.RELEASE))


def test_the_weekly_run_reports_a_failure_and_does_not_fail():
    write_script("scripts/test.sh", 'test "$1" != soak')
    code, line = last_line("--weekly")
    assert code == 0 and "SEED=7" in line and "1 failed" in line
    assert re.search(r"^soak +failed", Path("target/weekly/7/table.txt").read_text(), re.MULTILINE)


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
    release, weekly = (set(found(defined, f"scripts/gates/{name}.sh")) for name in ("release", "weekly"))
    assert release == set(plan.sections(plan.RELEASE))
    assert weekly == set(plan.sections(plan.WEEKLY)) - release
    for file in ("scripts/gates/quick.sh", "scripts/gates/commit.sh"):
        called = " ".join(found(r"^[^#\n]* sections (.*)", file)).split()
        # `codecs` is a part of `units`.
        assert set(found(defined, file)) - {"codecs"} == set(called)


def test_the_pattern_of_the_unit_tests_leaves_out_no_other_test_program():
    folders = [ROOT / "tests", *ROOT.glob("crates/*/tests")]
    programs = [path.stem for folder in folders for path in folder.glob("[is]*") if path.suffix == ".rs" or (path / "main.rs").exists()]
    assert found(r"--test '(.*)'", "scripts/gates/quick.sh") == ["[!is]*"] and sorted(programs) == ["it", "sim"]


def test_the_weekly_run_has_every_section_that_takes_seeds():
    functions = re.split(r"^run_", (ROOT / "scripts/gates/release.sh").read_text(), flags=re.MULTILINE)[1:]
    seeded = {text.partition("(")[0] for text in functions if "$SEED" in text or "$(seeds " in text}
    assert seeded and seeded < set(plan.sections(plan.WEEKLY))


def test_every_command_of_the_testbed_is_in_a_gate_or_is_a_documented_measurement():
    in_gates = found(r"^[^#\n]*(?:testbed|testbed\.sh|isolated) ([a-z-]+)", *ROOT.glob("scripts/gates/*.sh"))
    measurements = found(r"^\| `./scripts/testbed.sh ([a-z-]+)", "docs/contributors/measuring.md")
    assert set(found(r"^command_([\w-]+)\(\)", "scripts/testbed.sh")) == {*in_gates, *measurements}
