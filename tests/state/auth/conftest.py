"""A raftkv node and a real etcd for each test, because enabling authentication affects all clients of a server."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.server.process import Servers, servers_in
from tests.state.auth.signing_in import ServerWithUsers, etcd_for_users


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with servers_in(tmp_path) as servers:
        yield servers


@pytest.fixture
def ours(servers: Servers) -> Iterator[ServerWithUsers]:
    side = ServerWithUsers(servers.start().ready().endpoint)
    yield side
    side.close()


@pytest.fixture
def theirs(tmp_path: Path, needs_etcd: None) -> Iterator[ServerWithUsers]:
    with etcd_for_users(tmp_path) as endpoint:
        side = ServerWithUsers(endpoint)
        yield side
        side.close()
