"""scripts/package/publish.sh, with stand-ins for docker and gh."""

import hashlib
import os
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "package/publish.sh"
FILES = {
    "amd64": ["tidegate-1.2.3.tgz", "tidegate-1.2.3-image.tar", "tidegate-1.2.3-x86_64-linux.tar.gz", "tidegate_1.2.3_amd64.deb"],
    "arm64": ["tidegate-1.2.3.tgz", "tidegate-1.2.3-arm64-image.tar", "tidegate-1.2.3-aarch64-linux.tar.gz", "tidegate_1.2.3_arm64.deb"],
}
# Each file only contains the name of its processor, which this engine also takes for the name of the image.
DOCKER = """#!/bin/sh
case $1 in
load) echo "Loaded image: $(cat "$4")" ;;
image) echo "$5" ;;
push | buildx) echo "docker $*" >>calls ;;
esac
"""
GH = """#!/bin/sh
[ "$2" != view ] || exec test -d uploaded
echo "gh $1 $2 $3 $4 $5" >>calls
mkdir -p uploaded
for word; do [ ! -f "$word" ] || cp "$word" uploaded; done
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name, text in (("docker", DOCKER), ("gh", GH)):
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    for processor, names in FILES.items():
        (tmp_path / processor).mkdir()
        for name in names:
            (tmp_path / processor / name).write_text(processor)
        checksum = hashlib.sha256(processor.encode()).hexdigest()
        (tmp_path / processor / "SHA256SUMS").write_text("".join(f"{checksum}  {name}\n" for name in names))
    return tmp_path


def publish(folder: Path, tag: str = "v1.2.3") -> int:
    environment = {"PATH": f"{folder}:{os.environ['PATH']}", "GITHUB_REPOSITORY": "Some-One/Fork", "GITHUB_REF_NAME": tag}
    return subprocess.run([SCRIPT, *FILES], cwd=folder, env=environment, check=False).returncode


def test_a_fork_gets_one_release_and_one_image_under_its_own_name(folder: Path) -> None:
    assert publish(folder) == 0
    image = "ghcr.io/some-one/fork"
    *pushes, joined, release = (folder / "calls").read_text().splitlines()
    parts = [f"{image}:1.2.3-{processor}" for processor in FILES]
    assert sorted(pushes) == [f"docker push {part}" for part in parts]
    assert joined.startswith(f"docker buildx imagetools create --tag {image}:1.2.3 --tag {image}:latest ")
    assert sorted(joined.split()[-2:]) == parts
    assert release == "gh release create v1.2.3 --repo Some-One/Fork"
    checked = subprocess.check_output(["sha256sum", "-c", "SHA256SUMS"], cwd=folder / "uploaded", text=True)
    assert {line.split(":")[0] for line in checked.splitlines()} == {*FILES["amd64"], *FILES["arm64"]}


def test_a_second_run_replaces_the_files(folder: Path) -> None:
    assert publish(folder) == 0
    assert publish(folder) == 0
    assert (folder / "calls").read_text().splitlines()[-1] == "gh release upload v1.2.3 --repo Some-One/Fork"


def test_a_tag_of_another_version_publishes_nothing(folder: Path) -> None:
    assert publish(folder, tag="v1.2.4") != 0
    assert not (folder / "calls").exists()


def test_a_damaged_file_publishes_nothing(folder: Path) -> None:
    (folder / "arm64/tidegate_1.2.3_arm64.deb").write_text("damaged")
    assert publish(folder) != 0
    assert not (folder / "calls").exists()
