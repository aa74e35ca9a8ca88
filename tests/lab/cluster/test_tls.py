"""A local cluster with TLS, whose certificates are needed to connect."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import pytest

from raftkv.lab.cluster import LocalCluster, probe
from raftkv.lab.drill.traffic import Traffic
from raftkv.system.process import wait_until
from tests.needs import needs
from tests.support import WAIT_S


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    directory = tmp_path_factory.mktemp("tls") / "cluster"
    with LocalCluster.create(directory, nodes=3, proxy=False, tls=True, with_reaper=True) as cluster:
        cluster.up()
        yield cluster


@pytest.mark.long
def test_nodes_of_a_tls_cluster_require_a_client_certificate(cluster: LocalCluster) -> None:
    assert all(endpoint.startswith("https://") for endpoint in cluster.endpoints.values())
    assert all(isinstance(node.answer, probe.NodeAnswer) for node in cluster.status(deadline_s=WAIT_S))
    assert set(probe.statuses(cluster.endpoints, deadline_s=WAIT_S).values()) == {"cannot be reached"}


@pytest.mark.long
def test_demo_traffic_reads_back_every_write_over_tls(cluster: LocalCluster) -> None:
    with Traffic(list(cluster.endpoints.values()), tls=cluster.tls) as traffic:
        traffic.start()
        assert wait_until(lambda: traffic.counts.acknowledged >= 100, WAIT_S)
        traffic.stop()
        verdict = traffic.read_back()

    assert verdict.good
    assert verdict.acknowledged >= 100


@needs("etcdctl")
def test_etcdctl_connects_with_the_printed_tls_variables(cluster: LocalCluster) -> None:
    assert cluster.certificates is not None
    variables = {"ETCDCTL_ENDPOINTS": cluster.endpoint("n1"), "ETCDCTL_API": "3"}
    variables |= cluster.certificates.variables("ETCDCTL_")

    command = ["etcdctl", "--dial-timeout=20s", "--command-timeout=20s", "put", "a", "1"]
    done = subprocess.run(command, env=os.environ | variables, capture_output=True)

    assert (done.returncode, done.stdout) == (0, b"OK\n")
