"""A node, a client of its emptied store, and a clock that tests can move."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest

import raftkv
from raftkv.adapters import entries, rate_limits
from raftkv.adapters.django import cache
from tests.server.process import servers_in


@pytest.fixture(scope="package")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with servers_in(tmp_path_factory.mktemp("node")) as servers:
        yield servers.start().ready().endpoint


@pytest.fixture
def kv(node: str) -> Iterator[raftkv.Client]:
    with raftkv.connect(node, timeout=60) as client:
        client.delete(prefix="")
        yield client


@pytest.fixture
def pass_time(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Stops the adapters' clock at the beginning of an hour. Returns a function that moves it by some seconds."""
    now = time.time() // 3600 * 3600

    def move(seconds: float) -> None:
        nonlocal now
        now += seconds

    for module in (entries, rate_limits, cache):
        monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: now))
    return move
