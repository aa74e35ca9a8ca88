"""A state machine for the tests of leases."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.state.machine import StateMachine
from tests.state.machine.support import open_machine


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[StateMachine]:
    machine = open_machine(tmp_path / "state", map_bytes=1 << 27)
    yield machine
    machine.close()
