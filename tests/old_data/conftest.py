"""Nodes and programs of the current version."""

import pytest

from tests.server.process import servers_in
from tests.versions.conftest import current_version

__all__ = ["current_version"]


@pytest.fixture
def servers(tmp_path):
    with servers_in(tmp_path) as made:
        yield made
