"""A server of each kind for all tests of this folder. Each test begins without keys."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from raftkv import Client, connect
from tests.cli.conftest import LONG_TIMEOUT_S, Command, Outcome, running_etcd
from tests.server.process import servers_in


@pytest.fixture(scope="package", params=["raftkv", "etcd"])
def endpoint(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    directory = tmp_path_factory.mktemp(request.param)
    if request.param == "etcd":
        with running_etcd(directory) as etcd:
            yield etcd.endpoint
    else:
        with servers_in(directory) as servers:
            yield servers.start().ready().endpoint


@pytest.fixture
def kv(endpoint: str) -> Iterator[Client]:
    with connect(endpoint, timeout=LONG_TIMEOUT_S) as client:
        client.delete(prefix="")
        yield client


@pytest.fixture
def call(raftkv: Command, endpoint: str, kv: Client) -> Command:
    def call(*arguments: str, stdin: bytes = b"") -> Outcome:
        return raftkv("--endpoints", endpoint, *arguments, stdin=stdin)

    return call
