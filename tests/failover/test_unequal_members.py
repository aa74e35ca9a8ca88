"""Real members with different limits, flags and clocks."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import raftkv
from raftkv.errors import ResourceExhausted
from raftkv.lab.cluster import LocalCluster
from tests.failover.conftest import LONG_TIMEOUT_FLAGS
from tests.support import wait_for

pytestmark = pytest.mark.long

WAIT_S = 60.0
SERVE = """
import pathlib, runpy, sys, time
from raftkv.system import memory_limit
from raftkv.server.space import capacity
process, ahead_s, real_ns = pathlib.Path(sys.argv.pop(1)), int(sys.argv.pop(1)), time.time_ns
capacity.memory_limit_bytes, capacity.MEMORY_POLL_INTERVAL_S = lambda: memory_limit.memory_limit_bytes(process), 0.1
time.time_ns = lambda: real_ns() + ahead_s * 10**9
runpy.run_module("raftkv", run_name="__main__")
"""


def serve(*flags: str, process: Path = Path("/proc/self"), ahead_s: int = 0) -> list[str]:
    return [sys.executable, "-c", SERVE, str(process), str(ahead_s), "serve", *flags]


def limit_memory(process: Path, limit: str) -> Path:
    process.mkdir(exist_ok=True)
    (process / "cgroup").write_text("0::/")
    (process / "mountinfo").write_text(f"1 1 0:1 / {process} rw - cgroup2 none rw")
    (process / "memory.max").write_text(limit)
    return process


@pytest.fixture
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster.temporary(nodes=3, proxy=False, flags=LONG_TIMEOUT_FLAGS) as made:
        yield made


def wait_for_line(cluster: LocalCluster, name: str, text: str) -> None:
    wait_for(lambda: text in cluster.log_path(name).read_text(), text, timeout_s=WAIT_S)


def test_the_flags_of_the_leader_do_not_overrule_the_others(cluster: LocalCluster) -> None:
    cluster.use_command("n1", serve("--quota-backend-bytes=1MB", "--limit-history", "--voters=1"))
    cluster.up()
    with raftkv.connect(list(cluster.endpoints.values()), timeout=WAIT_S) as kv:
        kv.move_leader(
            kv.status(cluster.endpoint("n1")).member_id, endpoint=cluster.endpoint(cluster.wait_for_leader())
        )
        first, *_ = [kv.put("large", bytes(500_000)).revision for _ in range(4)]
        wait_for_line(cluster, "n1", "--quota-backend-bytes 1048576 is ignored")
        wait_for_line(cluster, "n1", "--voters 1 would demote")

        kv.put("small", "1")

        assert kv.get("large", revision=first) is not None
        assert [one.is_learner for one in kv.members()] == [False] * 3


def test_puts_are_refused_only_while_a_quorum_lacks_memory(cluster: LocalCluster, tmp_path: Path) -> None:
    for name, limit in (("n1", "100000"), ("n2", "max")):
        cluster.use_command(name, serve(process=limit_memory(tmp_path / name, limit)))
    cluster.up()
    with raftkv.connect(cluster.endpoint("n3"), timeout=WAIT_S) as kv:
        for number in range(100):
            kv.put(f"{number:400}", "")
        wait_for_line(cluster, "n1", "give this member more memory")
        kv.put("one is small", "")

        limit_memory(tmp_path / "n2", "100000")
        wait_for(kv.maintenance.alarms, timeout_s=WAIT_S)
        with pytest.raises(ResourceExhausted):
            kv.put("two are small", "")

        limit_memory(tmp_path / "n1", "max")
        wait_for(lambda: not kv.maintenance.alarms(), timeout_s=WAIT_S)


def test_a_stop_lasts_as_long_as_the_clocks_of_a_quorum_say(cluster: LocalCluster) -> None:
    cluster.up()
    with raftkv.connect(list(cluster.endpoints.values()), timeout=WAIT_S) as kv:
        kv.put("a" * 1000, "Long keys wait for the cluster version.")
        kv.put("short", "", ttl=600)
        kv.put("long", "", ttl=3600)
        with raftkv.connect(cluster.endpoint(cluster.wait_for_leader()), timeout=WAIT_S) as leader:
            leader.require("long")  # A TTL begins when the leader has applied the grant, which it may defer.
        cluster.stop("n2")
        kv.put("only n1 can win the next election", "")
        cluster.kill("n1", "n3")
        cluster.use_command("n1", serve(ahead_s=7200))
        cluster.use_command("n2", serve(ahead_s=1200))

        cluster.start(["n1", "n2"])

        assert [key for key in ("short", "long") if kv.get(key)] == ["long"]
