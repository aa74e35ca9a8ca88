"""One raftkv node with a JSON gateway and one etcd for all tests of this package."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.server.conftest import etcd_endpoint as etcd_endpoint
from tests.server.gateway.http import Http, HttpNodeAndEtcd
from tests.server.grpc_api import Api
from tests.server.process import Servers, servers_in


@pytest.fixture(scope="package")
def cluster() -> Iterator[LocalCluster]:
    """A node that has published its name and URLs, so that its log grows only by writes of tests and by leases. It has
    the `--cors` that is the default of etcd, so that their headers can be compared.
    """
    with LocalCluster.temporary(nodes=1, proxy=False, gateway=True, flags=("--cors=*",)) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture(scope="package")
def ours(cluster: LocalCluster) -> Http:
    return Http(cluster.http_url("n1"))


@pytest.fixture(scope="package")
def over_grpc(cluster: LocalCluster) -> Iterator[Api]:
    """The same node over gRPC."""
    api = Api(cluster.endpoint("n1"))
    yield api
    api.close()


@pytest.fixture(scope="package")
def theirs(etcd_endpoint: str) -> Http:
    return Http(f"http://{etcd_endpoint}")


@pytest.fixture
def both(ours: Http, theirs: Http) -> HttpNodeAndEtcd:
    """Both servers, at the same revision, because other tests may have written to one of them."""
    both = HttpNodeAndEtcd(ours, theirs)
    both.level()
    return both


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with servers_in(tmp_path) as servers:
        yield servers


@pytest.fixture
def cluster_log(cluster: LocalCluster) -> list[str]:
    """Returns the log lines since the start of the test."""
    return _Log(cluster)


class _Log(list[str]):
    def __init__(self, cluster: LocalCluster) -> None:
        super().__init__()
        self._cluster = cluster

    def __iter__(self) -> Iterator[str]:
        return iter(self._cluster.log_tail("n1", 1000))
