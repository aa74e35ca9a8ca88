"""The current code, the code of each release, and clusters of either."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster
from raftkv.version import CLUSTER_VERSION
from tests.versions.clusters import wait_for_cluster_version
from tests.versions.releases import RELEASES, ROOT, Release, Version, matrix, unpack

StartCluster = Callable[..., LocalCluster]


@pytest.fixture(params=matrix(RELEASES), ids=str)
def release(request: pytest.FixtureRequest) -> Release:
    """Each release in turn. `since` and `before` choose fewer."""
    chosen: Release = request.param
    return chosen


@pytest.fixture(scope="session")
def code_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[Release], Version]:
    return cache(lambda release: unpack(release, tmp_path_factory.mktemp(f"release-{release}-")))


@pytest.fixture
def released(release: Release, code_of: Callable[[Release], Version]) -> Version:
    return code_of(release)


@pytest.fixture(scope="session")
def today() -> Version:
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
