"""Which processes a round starts, and what it asks of the load generator. No process really runs."""

import contextlib
import tomllib
from pathlib import Path
from unittest.mock import Mock

import pytest

from ..bench import contenders, lineup
from ..bench.contenders import Kind
from ..bench.lineup import Lineup
from ..bench.rows import ROWS

# No machine has it, so it differs from the contenders' core also where there is only one.
LOAD_CORE = -1


def fake_load(brokers: list[str], _core: int) -> Mock:
    return Mock(brokers=brokers)


@pytest.fixture(autouse=True)
def no_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(contenders, "Process", Mock())
    monkeypatch.setattr(lineup, "Load", fake_load)
    monkeypatch.setattr(lineup, "LOAD_CORE", LOAD_CORE)
    monkeypatch.setattr(Kind, "program", lambda kind: kind.source)
    monkeypatch.setattr(contenders, "wait_for", Mock())


def test_each_tidegate_has_its_own_tier_of_three_with_the_others_off_its_core(tmp_path: Path) -> None:
    entries = [ROWS[row].entry(name) for row in ("qos1-tls", "qos1-wss") for name in ("tidegate", "installed")]
    started = Lineup(contextlib.ExitStack(), tmp_path, entries)

    assert len(list(tmp_path.glob("*.toml"))) == 3 * len(entries)
    for contender in started.contenders.values():
        members = started.members[contender]
        assert [(one.setup.cores, one.setup.program) for one in members] == 2 * [((LOAD_CORE,), contender.setup.program)]
        clusters = [tomllib.loads(one.instance.config.read_text())["cluster"] for one in [*members, contender]]
        assert all(cluster["seeds"] == [one["bind"] for one in clusters] for cluster in clusters)


def test_connects_run_beside_connected_clients_except_in_the_row_with_empty_brokers(tmp_path: Path) -> None:
    crowded = [ROWS["connect-plain"].entry(name) for name in ("installed", "haproxy", "envoy")]
    empty = ROWS["connect-plain-empty"].entry("installed")
    started = Lineup(contextlib.ExitStack(), tmp_path, [*crowded, empty])

    started.loads[started.contenders[empty]].request.assert_not_called()
    for entry in crowded:
        contender = started.contenders[entry]
        load = started.loads[contender]
        load.request.assert_called_once_with("open", target=contender.at("plain"), connections=9000)
        broker = load.brokers[0].partition(":")[0]
        configurations = [path for path in tmp_path.iterdir() if broker in path.read_text()]
        assert len(configurations) == 1 + len(started.members[contender])
