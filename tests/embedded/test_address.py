"""An embedded member (`raftkv.member`) publishes its address when that has changed."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.embedded import process
from raftkv.embedded.process import is_listed_at
from raftkv.errors import Unavailable
from raftkv.pb import rpc_pb2

OLD, NEW = "http://10.0.0.1:2390", "http://10.0.0.2:2390"


class Restarted:
    """A fake node that crashed before it stored its last address, and finds a quorum at the second attempt."""

    raft = SimpleNamespace(node_id=1)

    def __init__(self, stored: str, last: str) -> None:
        self.members = [rpc_pb2.Member(ID=1, peerURLs=[stored])]
        self._last = last
        self._attempts = 0

    async def read(self, job: Callable[[Any], Any], *, timeout_s: float) -> Any:
        assert timeout_s > 0
        self._attempts += 1
        if self._attempts < 2:
            raise Unavailable("no leader")
        return job(SimpleNamespace(members=[rpc_pb2.Member(ID=1, peerURLs=[self._last])]))


@pytest.mark.long
@pytest.mark.parametrize(
    ("stored", "last", "is_listed"), [(OLD, OLD, True), (OLD, NEW, False), (NEW, NEW, False)], ids=str
)
async def test_a_member_compares_its_address_with_the_last_one_that_was_published(
    monkeypatch: pytest.MonkeyPatch, stored: str, last: str, is_listed: bool
) -> None:
    monkeypatch.setattr(process, "PUBLISH_AGAIN_S", 0.0)
    node: Any = Restarted(stored, last)

    assert await is_listed_at([OLD], node) is is_listed
