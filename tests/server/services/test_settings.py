"""The Settings service: cluster settings are read and changed at any node.

The fixture `node` runs a test on each node of a cluster of three.
"""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.pb.settings_pb2 import ClusterSettings, SettingsChange, SettingsRequest
from tests.server.grpc_api import Api, Failed
from tests.support import wait_for

SERVICE = "raftkv.settings.Settings"


def change(api: Api, **fields: int) -> Any:
    """The response to a change, or the error."""
    return api.call(SERVICE, "Change", SettingsChange(fields=ClusterSettings(**fields)))


@pytest.mark.long
def test_settings_changed_at_one_node_are_read_at_another(nodes: dict[str, Api]) -> None:
    first, *others = nodes.values()
    wait_for(lambda: not isinstance(change(first, replace_after_ms=600_000), Failed))

    for api in others:
        assert api.call(SERVICE, "Get", SettingsRequest()).settings.replace_after_ms == 600_000


@pytest.mark.long
@pytest.mark.parametrize("fields", [{"voters": 100}, {"replace_after_ms": 1}])
def test_cluster_settings_out_of_range_are_refused(node: Api, fields: dict[str, int]) -> None:
    answer = change(node, **fields)

    assert isinstance(answer, Failed)
    assert "allowed" in answer.text
