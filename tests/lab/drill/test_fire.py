"""The second part ("act") of `raftkv demo`, which destroys all nodes and brings the store back from its backup."""

from __future__ import annotations

import pytest

from raftkv.lab.drill import fire
from raftkv.lab.drill.traffic import Traffic
from tests.lab.conftest import MakeCluster


@pytest.mark.long
def test_the_second_act_destroys_the_data_and_brings_the_store_back(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fire, "WRITING_S", 0.5)
    cluster, lines = make_cluster(), []
    cluster.up()

    with Traffic(list(cluster.endpoints.values())) as traffic:
        assert fire.burn(cluster, traffic, lines.append), lines

    assert not cluster.data_path("n1").exists()
    assert lines[-1].endswith("none is from before that moment")
