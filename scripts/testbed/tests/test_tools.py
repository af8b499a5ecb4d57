"""scripts/lib/tools.sh on machines whose own programs do not serve. apt is a stand-in, and every path has a space."""

import os
import subprocess
import venv
from pathlib import Path

import pytest

LIBRARY = Path(__file__).parents[2] / "lib"
WORKING_MOSQUITTO = 'echo "Error: Unknown configuration variable $(cat "$2")" >&2; exit 3'
CONFINED_MOSQUITTO = 'echo "Error: Unable to open config file $2." >&2; exit 3'
APT_WITH_MOSQUITTO_INSTALLED = """
case $4 in
install) echo "mosquitto is already the newest version (2.0.22-5)." ;;
download) cp "$HOME/packaged" "$5_2.0.22-5.deb" ;;
esac
"""
FIND_MOSQUITTO = 'if programs_for tier mosquitto=mosquitto; then realpath "$(command -v mosquitto)"; fi'


def write_program(path: Path, text: str) -> None:
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)


@pytest.fixture
def home(tmp_path: Path) -> Path:
    home = tmp_path / "My Projects"
    home.mkdir()
    write_program(home / "packaged", WORKING_MOSQUITTO)
    write_program(home / "apt-get", APT_WITH_MOSQUITTO_INSTALLED)
    write_program(home / "dpkg-deb", 'install -D "$2" "$3/usr/sbin/mosquitto"')
    return home


def last_line(home: Path, commands: str) -> str:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("TIDEGATE_")}
    environment |= {"PATH": f"{home}:{os.environ['PATH']}", "HOME": str(home), "TMPDIR": str(home), "TIDEGATE_TOOLS": f"{home}/tools"}
    script = f'set -euo pipefail; . "$0/common.sh"; . "$0/machine.sh"; {commands}'
    return subprocess.check_output(["bash", "-c", script, LIBRARY], env=environment, text=True).splitlines()[-1]


def test_a_working_mosquitto_of_the_machine_is_used(home: Path) -> None:
    write_program(home / "mosquitto", WORKING_MOSQUITTO)
    assert last_line(home, FIND_MOSQUITTO) == f"{home}/mosquitto"


@pytest.mark.skipif("GNU" not in subprocess.getoutput("find --version"), reason="install GNU's findutils and coreutils")
def test_a_confined_mosquitto_is_replaced_although_its_package_is_installed(home: Path) -> None:
    write_program(home / "mosquitto", CONFINED_MOSQUITTO)
    assert last_line(home, FIND_MOSQUITTO) == f"{home}/tools/root/usr/sbin/mosquitto"


def test_a_confined_mosquitto_without_a_replacement_is_a_named_skip(home: Path) -> None:
    write_program(home / "mosquitto", CONFINED_MOSQUITTO)
    write_program(home / "apt-get", "exit 100")
    assert last_line(home, FIND_MOSQUITTO).startswith(f"skipped: tier: {home}/mosquitto cannot read a configuration file in {home}")


@pytest.mark.parametrize(
    ("change", "is_kept"),
    [("true", True), ("ln -sf removed bin/python3", False), ("mv lib/python3.* lib/python3.0", False)],
    ids=["the same Python", "a removed Python", "an upgraded Python"],
)
def test_a_virtual_environment_lasts_as_long_as_its_python(home: Path, change: str, is_kept: bool) -> None:
    venv.create(home / "tools/venv", symlinks=True)
    # The function keeps a new environment from being built, which would take seconds.
    commands = f"""
        (cd "$TIDEGATE_TOOLS/venv" && touch "installed-$(cksum </dev/null | cut -d ' ' -f 1)" && {change})
        python3() {{ [ "$1" != -m ]; }}
        if install_requirements /dev/null; then echo kept; fi
    """
    assert last_line(home, commands).startswith("kept" if is_kept else "installing")
