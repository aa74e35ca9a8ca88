"""A member that is cut off sends a snapshot only to a caller that accepts a stale one."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv import Unavailable
from raftkv.state.machine.restoring import snapshot_status
from raftkv.testing import Cluster, cluster
from tests.needs import needs
from tests.support import PROGRAM_S

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def split() -> Iterator[Cluster]:
    """n3 is cut off, and has one of two keys."""
    with cluster(3) as three:
        with three.connect("n3", timeout=PROGRAM_S) as kv:
            kv.put("early", "")
            kv.require("early")
        three.partition("n3")
        with three.connect("n1", "n2", timeout=PROGRAM_S) as kv:
            kv.put("late", "")
        yield three


def keys_in(path: Path) -> int:
    return snapshot_status(path).summary.keys


def test_the_command_replaces_a_good_snapshot_by_a_stale_one_only_if_allowed(split, raftkv, tmp_path):
    path, stale = tmp_path / "saved.db", split.endpoint("n3")
    raftkv("--endpoints", f"{stale},{split.endpoint('n1')}", "snapshot", "save", str(path))

    refused = raftkv("--endpoints", stale, "snapshot", "save", str(path))
    assert (refused.code, b"--allow-stale" in refused.err, keys_in(path)) == (1, True, 2)

    rescued = raftkv("--endpoints", stale, "snapshot", "save", "--allow-stale", str(path))
    assert (rescued.code, keys_in(path)) == (0, 1)


@pytest.mark.parametrize("allow_stale", [False, True])
def test_a_client_prefers_a_member_with_a_quorum(split, tmp_path, allow_stale):
    with split.connect("n3", "n1", timeout=PROGRAM_S) as kv, (tmp_path / "saved.db").open("wb") as file:
        kv.snapshot(file, allow_stale=allow_stale)

    assert keys_in(tmp_path / "saved.db") == 2


async def test_a_client_saves_a_stale_snapshot_only_if_allowed(split, tmp_path):
    path, stale = tmp_path / "saved.db", split.endpoint("n3")
    async with split.connect_async(timeout=PROGRAM_S) as kv:
        with pytest.raises(Unavailable, match="allow_stale=True"):
            await kv.snapshot(path, endpoint=stale)
        assert not list(tmp_path.iterdir())

        await kv.snapshot(path, endpoint=stale, allow_stale=True)

    assert keys_in(path) == 1


@needs("etcdctl")
def test_etcdctl_fails_instead_of_saving_a_stale_snapshot_or_waiting(split, tmp_path):
    command = ["etcdctl", "--endpoints", split.endpoint("n3"), "snapshot", "save", str(tmp_path / "saved.db")]

    done = subprocess.run(command, capture_output=True, text=True, timeout=PROGRAM_S, check=False)

    assert (done.returncode != 0, "has no quorum" in done.stderr, list(tmp_path.iterdir())) == (True, True, [])
