"""Fixtures for pytest. In `conftest.py`:

    pytest_plugins = ["raftkv.testing.fixtures"]

| fixture | scope | |
|---|---|---|
| `raftkv_node` | session | a cluster of one node |
| `raftkv_client` | test | a client of `raftkv_node`, with an empty store |
| `raftkv_async_client` | test | an asyncio client of `raftkv_node`, with an empty store |
| `raftkv_namespace` | test | the key prefix of these two clients: None, unless `conftest.py` overrides this fixture |
| `raftkv_cluster` | test | a cluster of three nodes, for tests that cause failures |

`raftkv_async_client` needs pytest-asyncio, or anyio's plugin.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from importlib import import_module
from importlib.util import find_spec
from typing import Any, TypeVar

import pytest

from raftkv.client import AsyncClient, Client
from raftkv.testing import Cluster, cluster

T = TypeVar("T")


def async_fixture(function: T) -> T:
    """Register an asynchronous fixture with pytest-asyncio, or with anyio's plugin if pytest-asyncio is not installed."""
    plugin: Any = import_module("pytest_asyncio") if find_spec("pytest_asyncio") else pytest
    registered: T = plugin.fixture(function)
    return registered


@pytest.fixture(scope="session")
def raftkv_node() -> Iterator[Cluster]:
    """A cluster of one node, for the whole test session."""
    with cluster(1) as one:
        yield one


@pytest.fixture
def raftkv_namespace() -> str | None:
    """The namespace of `raftkv_client` and `raftkv_async_client`. Override this fixture to set one."""
    return None


@pytest.fixture
def raftkv_client(raftkv_node: Cluster, raftkv_namespace: str | None) -> Iterator[Client]:
    """A client of `raftkv_node`. The store, or the namespace, is empty when the test begins."""
    with raftkv_node.connect(namespace=raftkv_namespace) as kv:
        kv.delete(prefix="")
        yield kv


@async_fixture
async def raftkv_async_client(raftkv_node: Cluster, raftkv_namespace: str | None) -> AsyncIterator[AsyncClient]:
    """An asyncio client of `raftkv_node`. The store, or the namespace, is empty when the test begins."""
    async with raftkv_node.connect_async(namespace=raftkv_namespace) as kv:
        await kv.delete(prefix="")
        yield kv


@pytest.fixture
def raftkv_cluster() -> Iterator[Cluster]:
    """A cluster of three nodes for one test."""
    with cluster(3) as three:
        yield three
