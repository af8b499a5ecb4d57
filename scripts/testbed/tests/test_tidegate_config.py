import tomllib
from pathlib import Path
from typing import Any

import pytest

from ..closes import CLOSES, prepared_for
from ..cluster import ClusterSite
from ..script import Layout, Zones
from ..tidegate import Tidegate


def config(layout: Layout, folder: Path) -> dict[str, Any]:
    tier = ClusterSite(0, Tidegate, layout, folder).tier
    assert isinstance(tier, Tidegate)
    return tomllib.loads(Path(tier.write_config(0)).read_text())


def test_the_comparison_leaves_all_but_addresses_and_workers_at_the_default(tmp_path: Path) -> None:
    written = config(Layout(2, (1, 2)), tmp_path)
    assert set(written) == {"admin", "cluster", "instance", "listeners", "pools"}
    assert set(written["cluster"]) == {"bind", "seeds", "keys_file"}
    assert set(written["instance"]) == {"name", "workers"}
    assert [set(listener) for listener in written["listeners"]] == [{"bind", "pool"}]
    assert [set(pool) for pool in written["pools"].values()] == [{"endpoints"}]


@pytest.mark.parametrize("hold_s", [0, 4])
@pytest.mark.parametrize("close", CLOSES)
def test_a_planned_close_turns_on_only_what_it_is_about(close: str, hold_s: int, tmp_path: Path) -> None:
    written = config(prepared_for(close, Layout(2, (1, 1), hold_s=hold_s)), tmp_path)
    assert written.get("goodbye") == ({"hold": "4s"} if hold_s else None)
    assert ("handover_drain" in written["instance"]) == (close == "upgrade")
    assert ("on_down" in written["pools"]["brokers"]) == (close == "down")


def test_zones_have_the_addresses_of_their_instances_and_brokers(tmp_path: Path) -> None:
    assert config(Layout(2, (1, 1), zones=Zones((1, 1), (0, 1))), tmp_path)["pools"]["brokers"]["zones"] == {
        "networks": {"zone-0": ["127.40.2.10/32"], "zone-1": ["127.40.1.10/32", "127.40.1.11/32", "127.40.2.11/32"]},
        "above": "5%",
    }
