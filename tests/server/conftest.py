"""A three-node raftkv cluster and a real etcd for all tests of this package, and servers for single tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from tests.server.beside_etcd import NodeAndEtcd
from tests.server.etcd_process import etcd_in
from tests.server.grpc_api import Api
from tests.server.leasing import revoke_all
from tests.server.process import READY_LOG_LINE, ServerProcess, Servers, servers_in


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with servers_in(tmp_path) as servers:
        yield servers


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    """A cluster of one node for all tests of a file. No test stops it."""
    with servers_in(tmp_path_factory.mktemp("alone")) as servers:
        serving = servers.start()
        serving.wait_for(READY_LOG_LINE)
        yield serving


@pytest.fixture(scope="module")
def api(alone: ServerProcess) -> Iterator[Api]:
    """A client of that node."""
    api = Api(alone.endpoint)
    yield api
    api.close()


@pytest.fixture(scope="package")
def cluster() -> Iterator[LocalCluster]:
    """Three nodes with a leader, which use the latest cluster version. No test kills any of them."""
    with LocalCluster.temporary(nodes=3, proxy=False) as cluster:
        cluster.up()
        yield cluster


@pytest.fixture(scope="package")
def nodes(cluster: LocalCluster) -> Iterator[dict[str, Api]]:
    """The cluster's nodes, by name."""
    apis = {name: Api(endpoint) for name, endpoint in cluster.endpoints.items()}
    yield apis
    for api in apis.values():
        api.close()


@pytest.fixture(params=["n1", "n2", "n3"])
def node(request: pytest.FixtureRequest, nodes: dict[str, Api]) -> Api:
    """Runs a test on each node: one of them is the leader, the others forward."""
    return nodes[request.param]


@pytest.fixture(scope="package")
def etcd_endpoint(tmp_path_factory: pytest.TempPathFactory, needs_etcd: None) -> Iterator[str]:
    """A real etcd of one node. It runs as long as the cluster, so that both have the same compactions."""
    with etcd_in(tmp_path_factory.mktemp("etcd")) as endpoint:
        yield endpoint


@pytest.fixture(scope="package")
def etcd(etcd_endpoint: str) -> Iterator[Api]:
    api = Api(etcd_endpoint)
    yield api
    api.close()


@pytest.fixture
def node_and_etcd(node: Api, etcd: Api) -> NodeAndEtcd:
    """Runs a test on each node, beside etcd."""
    return NodeAndEtcd(node, etcd)


@pytest.fixture
def no_lease_stays(nodes: dict[str, Api], etcd: Api) -> Iterator[None]:
    """Revokes the leases that a test has left on shared servers."""
    yield
    for api in (nodes["n1"], etcd):
        revoke_all(api)
