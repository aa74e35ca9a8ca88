"""Drills that are refused: with one clear line, and without any change to the cluster.

A drill (`raftkv drill`) injects faults into a running cluster, one in each round.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.lab.drill.conftest import Run, has_no_fault_left, last_line
from tests.needs import needs

pytestmark = pytest.mark.long


@pytest.fixture
def kv(cluster: LocalCluster) -> Iterator[raftkv.Client]:
    with raftkv.connect(",".join(cluster.endpoints.values())) as kv:
        yield kv


def endpoints(cluster: LocalCluster) -> str:
    return ",".join(cluster.endpoints.values())


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("--fault", "flood"), "--fault"),
        (("--rounds", "0"), "--rounds"),
        (("--max-outage", "soon"), "--max-outage"),
        (("--max-outage", "0s"), "--max-outage"),
        (("--load", "heavy"), "idle, half"),
        (("--load", "-1"), "idle, half"),
        (("--prefix", ""), "1 to 256 bytes"),
        (("--report", "no/such/directory/drill.html"), "no/such/directory"),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, tuple) else "",
)
def test_an_invalid_drill_flag_is_refused_with_the_reason(run: Run, arguments: tuple[str, ...], says: str) -> None:
    done = run(*arguments)

    assert done.returncode == 2, done.stderr
    assert says in last_line(done)


def test_a_drill_refuses_a_cluster_that_does_not_answer(run: Run) -> None:
    done = run("--endpoints", "127.0.0.1:1")

    assert done.returncode == 1
    assert "127.0.0.1:1 cannot be reached" in last_line(done)


def test_a_drill_refuses_a_directory_without_a_cluster(run: Run, tmp_path: Path) -> None:
    done = run("--local", str(tmp_path))

    assert done.returncode == 1
    assert f"no cluster in {tmp_path}" in last_line(done)


def test_a_drill_refuses_a_cluster_of_one_node(run: Run, tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "one", nodes=1, proxy=False, with_reaper=True) as one:
        one.up()

        done = run("--endpoints", endpoints(one))

    assert done.returncode == 1
    assert "1 voting node" in last_line(done)


@needs("etcd")
def test_a_drill_refuses_an_etcd_cluster(run: Run, tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "etcd", nodes=3, proxy=False, command=["etcd"], with_reaper=True) as foreign:
        foreign.up()

        done = run("--endpoints", endpoints(foreign), "--fault", "transfer")

    assert done.returncode == 1
    assert "is not a raftkv node" in last_line(done)


def test_a_drill_refuses_a_cluster_with_a_dead_node(run: Run, cluster: LocalCluster) -> None:
    cluster.kill("n2")

    done = run("--local", str(cluster.directory))
    cluster.start(["n2"])

    assert done.returncode == 1
    assert "not healthy" in last_line(done)
    assert f"n2 ({cluster.endpoint('n2')}) cannot be reached" in last_line(done)
    has_no_fault_left(cluster)


def test_a_drill_refuses_a_prefix_that_holds_data(run: Run, cluster: LocalCluster, kv: raftkv.Client) -> None:
    kv.put("precious/one", "1")

    done = run("--local", str(cluster.directory), "--prefix", "precious/")

    assert done.returncode == 1
    assert "there are 1 keys under the prefix 'precious/'" in last_line(done)
    assert kv.delete("precious/one").deleted == 1
    has_no_fault_left(cluster)


def test_a_drill_names_faults_that_a_remote_cluster_does_not_support(
    run: Run, cluster: LocalCluster, tmp_path: Path
) -> None:
    done = run("--endpoints", endpoints(cluster), "--fault", "stop", "--fault", "restart-all", "--fault", "crash")

    assert done.returncode == 1
    assert "stop: only nodes of a local cluster can be stopped" in last_line(done)
    assert "crash:" not in last_line(done)  # Its nodes have drills enabled.
    has_no_fault_left(cluster)


def test_a_drill_names_faults_that_need_a_proxy_or_enabled_drills(run: Run, tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "plain", proxy=False, with_reaper=True) as plain:
        plain.up()

        cut = run("--local", str(plain.directory), "--fault", "partition")
        disk = run("--local", str(plain.directory), "--fault", "disk-full")
        remote = run("--endpoints", endpoints(plain), "--fault", "crash")

    assert "partition: the cluster was started without a proxy" in last_line(cut)
    assert "disk-full: n1, n2, n3 were not started with --enable-drills" in last_line(disk)
    assert "crash: n1, n2, n3 were not started with --enable-drills" in last_line(remote)
    assert {cut.returncode, disk.returncode, remote.returncode} == {1}
