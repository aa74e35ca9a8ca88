from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.history.hosts import Hosts
from tests.server.process import servers_in


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    with servers_in(tmp_path) as servers:
        yield Hosts(servers)
