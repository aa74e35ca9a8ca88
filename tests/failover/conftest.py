"""Clusters of three real processes under load. A reaper ends each cluster with its test."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.lab.cluster import LocalCluster

Start = Callable[..., LocalCluster]

LONG_TIMEOUT_FLAGS = (
    "--election-timeout",
    "1500",
    "--watchdog-fsync",
    "0",
    "--watchdog-apply",
    "0",
    "--watchdog-loop",
    "0",
)
"""A long election timeout, for tests that expect no election: a busy host must not cause one."""


@pytest.fixture
def start_cluster(tmp_path: Path) -> Iterator[Start]:
    """Start a cluster of three with these flags."""
    with ExitStack() as stack:

        def start(*flags: str, proxy: bool = False) -> LocalCluster:
            cluster = stack.enter_context(
                LocalCluster.create(tmp_path / "cluster", proxy=proxy, flags=flags, with_reaper=True)
            )
            cluster.up()
            return cluster

        yield start
