"""The current code, the code of the last release, and clusters of either."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.version import CLUSTER_VERSION
from tests.versions.clusters import wait_for_cluster_version
from tests.versions.releases import LAST_RELEASE, RELEASE_0_13, ROOT, Version, unpack

StartCluster = Callable[..., LocalCluster]


@pytest.fixture(scope="session")
def last_release(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return unpack(LAST_RELEASE, tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="session")
def release_0_13(tmp_path_factory: pytest.TempPathFactory) -> Version:
    return unpack(RELEASE_0_13, tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="session")
def current_version() -> Version:
    version = Version(ROOT, CLUSTER_VERSION)
    version.check()
    return version


@pytest.fixture
def start_cluster(tmp_path: Path) -> Iterator[StartCluster]:
    """Start nodes of a version with these flags, and wait until they use all its features. They end with the test."""
    with ExitStack() as stack:

        def start(version: Version, *flags: str, nodes: int = 3, tie_breaker: str | None = None) -> LocalCluster:
            cluster = LocalCluster.create(
                tmp_path / "cluster",
                nodes=nodes,
                proxy=False,
                tie_breaker=tie_breaker,
                command=version.serve,
                flags=flags,
                with_reaper=True,
            )
            stack.enter_context(cluster).up()
            wait_for_cluster_version(cluster.endpoints.values(), version.cluster_version)
            return cluster

        yield start
