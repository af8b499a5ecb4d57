import math
import random
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from ..bench import agreement, report, versions
from ..bench.contenders import KINDS
from ..bench.contradictions import contradictions
from ..bench.publish import publish
from ..bench.results import Measured, Results
from ..bench.rows import BYTES, PUBLISHED
from ..bench.run import REPOSITORY

PAGES = ("README.md", "docs/performance.md", "docs/contributors/measuring.md")
COSTS = {
    "qos1-plain": 30,
    "qos1-tls": 36,
    "connect-plain": 90,
    "connect-tls-resumed": 400,
    "connect-tls-p256": 500,
    "connect-tls-rsa": 1600,
    "connect-tls-mutual": 700,
}
COSTS |= {"idle-plain": 700, "idle-tls": 4400}
FACTORS = {"floor": 0.95, "haproxy": 2, "haproxy-b": 4, "envoy": 1.4}
VERSIONS = {"haproxy": "HAProxy 3 with A", "haproxy-b": "HAProxy 2 with B", "nginx": "NGINX 1 with B", "envoy": "Envoy 1 with C"}


def generated(seed: int = 1) -> Results:
    """Returns a sound run, in which NGINX equals tidegate."""
    chance, rows = random.Random(seed), {}
    for row in PUBLISHED:

        def figures(name: str) -> dict[str, float]:
            cost, noise = COSTS.get(row.name, 100) * FACTORS.get(name, 1), 0.01 if row.figures == BYTES else 0.1
            return {one: (cost + 8000 * (one == "bytes_with_kernel")) * math.exp(chance.gauss(0, noise)) for one in row.figures}

        binaries = {name: KINDS[name].source for name in row.contenders if name != "tidegate-b"}
        rounds = [{name: figures(name) for name in binaries} for _ in range(row.group.rounds or 20)]
        rows[row.name] = Measured("2026-01-02T03:04:05", "2 cores", binaries, row.group.rounds or 90, rounds)
        rows[row.name].versions = {name: text for name, text in VERSIONS.items() if name in binaries}
    return Results(rows)


def scale(results: Results, row: str, contender: str, factor: float) -> None:
    for one in results.rows[row].rounds:
        one[contender] = {figure: value * factor for figure, value in one[contender].items()}


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    (tmp_path / "docs/contributors").mkdir(parents=True)
    for page in PAGES:
        shutil.copy(REPOSITORY / page, tmp_path / page)
    return tmp_path


def test_sound_runs_are_rarely_refused() -> None:
    assert sum(bool(contradictions(generated(seed))) for seed in range(100)) <= 4


FAULTS: dict[str, Callable[[Results], object]] = {
    "installed: qos1-tls .* is below qos1-plain": lambda results: scale(results, "qos1-plain", "installed", 1.3),
    "haproxy: connect-tls-p256 .* is below connect-tls-resumed": lambda results: scale(results, "connect-tls-resumed", "haproxy", 2),
    "nginx: connect-tls-rsa .* is below connect-tls-p256": lambda results: scale(results, "connect-tls-rsa", "nginx", 0.2),
    "bulk-tls-down: tidegate is below the floor": lambda results: scale(results, "bulk-tls-down", "floor", 1.5),
    "qos1-tls: the same binary differs from itself": lambda results: scale(results, "qos1-tls", "control", 1.3),
    "idle-tls: bytes is not positive": lambda results: scale(results, "idle-tls", "envoy", -1),
    "different binaries of TIDEGATE": lambda results: results.rows["workers-qos1"].binaries.update({"tidegate-2": "other"}),
    "different machines": lambda results: setattr(results.rows["storm"], "machine", "other"),
    '"CPU time" are from different runs': lambda results: setattr(results.rows["qos1-tls"], "run", "later"),
    "storm: no pilot": lambda results: setattr(results.rows["storm"], "rounds_wanted", None),
    "storm: 2 rounds": lambda results: setattr(results.rows["storm"], "rounds", results.rows["storm"].rounds[:2]),
    "storm: nginx failed in 3 of 20": lambda results: [one.pop("nginx") for one in results.rows["storm"].rounds[:3]],
    "qos1-tls: floor was not measured": lambda results: results.rows["qos1-tls"].binaries.pop("floor"),
    "idle-tls: no figure": lambda results: [one["installed"].pop("bytes_with_kernel") for one in results.rows["idle-tls"].rounds],
    "not idle": lambda results: [one["tidegate"].update(cpu_share=0.4, load_cpu_share=0.3) for one in results.rows["qos1-tls"].rounds],
    "not measured: storm": lambda results: results.rows.pop("storm"),
}


@pytest.mark.parametrize("reason", FAULTS)
def test_a_contradiction_is_named_and_nothing_is_written(reason: str, repository: Path) -> None:
    results = generated()
    FAULTS[reason](results)
    with pytest.raises(SystemExit, match=reason):
        publish(results, repository)
    assert all((repository / page).read_text() == (REPOSITORY / page).read_text() for page in PAGES)


def test_stored_results_fill_all_pages(repository: Path) -> None:
    generated().save(repository)
    readme, page, method = (repository / name for name in PAGES)
    publish(Results.load(repository), repository)
    assert re.search(r"\| CPU time of a message without TLS \| 0\.\d\d \| equal \| 0\.\d\d \|", readme.read_text())
    assert "CPU time 20 (capped), connects 20 (capped), slow receivers 20 (capped), distance 3, idle tier 3," in method.read_text()
    once = page.read_text()
    assert "Measured 2026-01-02: 2 cores." in once
    publish(generated(), repository)
    assert page.read_text() == once


def test_the_readme_has_the_figures_of_the_binary_that_its_command_installs(repository: Path) -> None:
    results = generated()
    scale(results, "connect-plain", "installed", 2.5)
    publish(results, repository)
    assert re.search(r"new connection without TLS \| 1\.\d\d \| 2\.\d\d \|", (repository / "README.md").read_text())


def test_the_readme_has_the_everyday_connect_below_the_one_at_full_load(repository: Path) -> None:
    results = generated()
    scale(results, "connect-plain-paced", "installed", 2.5)
    publish(results, repository)
    rows = r"new connection without TLS \|.*\n\| the same, at an everyday 200 a second \| 1\.\d\d \| 2\.\d\d \| - \|\n"
    assert re.search(rows, (repository / "README.md").read_text())


def test_a_run_without_envoy_has_no_column_for_it(repository: Path) -> None:
    results = generated()
    for row in results.rows.values():
        row.binaries.pop("envoy", None)
    assert not any(re.search(r" Envoy( 1 with C)? \|", page.read_text()) for page in publish(results, repository))


def test_the_readme_names_each_opponent_and_only_the_manual_has_the_second_haproxy(repository: Path) -> None:
    readme, page, _ = (repository / name for name in PAGES)
    results = generated()
    publish(results, repository)
    assert "|  | HAProxy 3 with A | NGINX 1 with B | Envoy 1 with C |\n" in readme.read_text()
    assert "|  | / HAProxy 3 with A | / HAProxy 2 with B |\n" in page.read_text()
    assert re.search(r"\n\| the same, resumed \| 0\.[45]\d \S+ \| 0\.2\d \S+ \|\n", page.read_text())

    for row in results.rows.values():
        row.binaries.pop("haproxy-b", None)
        row.versions.pop("haproxy-b", None)
    publish(results, repository)
    assert "|  | / HAProxy 3 with A |\n" in page.read_text()


@pytest.mark.parametrize(
    ("name", "output", "expected"),
    [
        (
            "HAProxy",
            (
                "HAProxy version 2.6.12-1+deb12u2\nBuilt with OpenSSL version : OpenSSL 3.0.9 30 May\n"
                "Running on OpenSSL version : OpenSSL 3.0.17 1 Jul\nOpenSSL library supports SNI : yes\n"
            ),
            "HAProxy 2.6.12 with OpenSSL 3.0.17",
        ),
        (
            "HAProxy",
            (
                "HAProxy version 3.4.0 2026/06/03\nBuilt with SSL library version : OpenSSL 1.1.1 (compatible; AWS-LC 5.5.0)\n"
                "Running on SSL library version : AWS-LC 5.5.0\n"
            ),
            "HAProxy 3.4.0 with AWS-LC 5.5.0",
        ),
        (
            "NGINX",
            "nginx version: nginx/1.22.1\nbuilt with OpenSSL 3.0.8 7 Feb 2023 (running with OpenSSL 3.0.17 1 Jul 2025)\n",
            "NGINX 1.22.1 with OpenSSL 3.0.17",
        ),
        ("Envoy", "\nenvoy  version: 0a1b2c/1.40.2/Clean/RELEASE/BoringSSL\n", "Envoy 1.40.2 with BoringSSL"),
        ("HAProxy", "HAProxy version 3.4.0\nFeature list : -OPENSSL\n", None),
        ("HAProxy", "nginx version: nginx/1.22.1\nbuilt with OpenSSL 3.0.8\n", None),
    ],
)
def test_a_proxy_is_named_with_the_tls_library_that_it_has_loaded(name: str, output: str, expected: str | None) -> None:
    assert versions.parse(name, output) == expected


def test_a_target_is_missed_if_it_is_exceeded_or_not_measured() -> None:
    results = generated()
    scale(results, "qos1-tls", "tidegate", 0.9)
    scale(results, "qos1-tls", "installed", 0.9)
    assert report.missed(results, ["qos1-tls"]) == []
    scale(results, "qos1-tls", "tidegate", 1.5)
    assert report.missed(results, ["qos1-tls"]) == ["message, TLS / floor"]
    assert len(report.missed(results, ["syscalls-plain"])) == 3


def test_sound_runs_agree() -> None:
    assert sum(not agreement.compare(generated(seed), generated(100 + seed))[1] for seed in range(30)) <= 3


def test_runs_do_not_agree_if_one_ratio_has_moved() -> None:
    other = generated(2)
    scale(other, "connect-plain", "nginx", 1.4)
    text, do_agree = agreement.compare(generated(), other)
    assert not do_agree
    assert re.search(r"connect-plain, cpu_us: installed / nginx .*differ", text)


def test_a_run_without_a_pgo_build_claims_nothing_about_it(repository: Path) -> None:
    page, results = repository / "docs/performance.md", generated()
    publish(results, repository)
    assert page.read_text().count("PGO build |") == 2

    for row in results.rows.values():
        if "installed" in row.binaries:
            row.binaries["installed"] = KINDS["tidegate"].source
    publish(results, repository)
    assert "PGO build |" not in page.read_text()
    assert "message, TLS, `cargo install` / PGO" in report.missed(results, ["qos1-tls"])
