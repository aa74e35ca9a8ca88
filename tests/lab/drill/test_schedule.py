"""When the next drill is due, and a cluster with scheduled drills whose nodes record the last successful failover.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from urllib.request import urlopen

import pytest

import raftkv
from raftkv.diagnosis.drill_result import KEY, DrillResult
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.cluster.members import replace_member
from raftkv.lab.drill.schedule import due_at, parse_window
from tests.support import wait_for

HOUR_S, DAY_S = 3600.0, 86_400.0


def moment(text: str) -> float:
    """2026-12-14 is a Monday."""
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.long
@pytest.mark.parametrize(
    ("window", "at", "next_moment"),
    [
        ("02:00-04:00", "2026-12-14T01:00", "2026-12-14T02:00"),
        ("02:00-04:00", "2026-12-14T03:59", "2026-12-14T03:59"),
        ("02:00-04:00", "2026-12-14T04:00", "2026-12-15T02:00"),
        ("Sat,Sun 02:00-04:00", "2026-12-14T03:00", "2026-12-19T02:00"),
        ("sun 22:00-01:30", "2026-12-14T01:00", "2026-12-14T01:00"),
        ("sun 22:00-01:30", "2026-12-14T02:00", "2026-12-20T22:00"),
    ],
)
def test_a_drill_window_opens_on_the_given_days(window: str, at: str, next_moment: str) -> None:
    assert parse_window(window).next_moment(moment(at)) == moment(next_moment)


@pytest.mark.long
@pytest.mark.parametrize("text", ["", "2-4", "02:00", "25:00-26:00", "02:00-02:00", "Son 02:00-03:00", "Sat 02:00"])
def test_an_invalid_drill_window_is_refused(text: str) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 - what is wrong says whoever asked for it
        parse_window(text)


def test_a_drill_is_due_one_interval_after_the_last_one_or_at_once() -> None:
    now = moment("2026-12-14T12:00")

    assert due_at(None, now, every_s=DAY_S, window=None) == now
    assert due_at(now - HOUR_S, now, every_s=DAY_S, window=None) == now + DAY_S - HOUR_S
    assert due_at(now - 9 * DAY_S, now, every_s=DAY_S, window=None) == now
    assert due_at(None, now, every_s=DAY_S, window=parse_window("02:00-03:00")) == moment("2026-12-15T02:00")


@pytest.mark.long
def test_only_one_of_two_schedulers_drills_and_all_nodes_record_the_time(tmp_path: Path) -> None:
    with LocalCluster.temporary(proxy=False, parent=tmp_path) as cluster:
        cluster.up()
        began = time.time()
        logs = [tmp_path / "first.log", tmp_path / "second.log"]
        with drilling(cluster, logs[0]) as first, drilling(cluster, logs[1]) as second:
            for endpoint in cluster.endpoints.values():
                wait_for(lambda at=endpoint: passed_at(at) > began, timeout_s=120)  # type: ignore[misc]
            wait_for(lambda: any("the next drill is due on" in log.read_text() for log in logs))
            for driller in (first, second):
                driller.send_signal(signal.SIGTERM)
            codes = [driller.wait(60) for driller in (first, second)]

    told = [log.read_text() for log in logs]
    assert codes == [130, 130], told
    assert sum("transfer 1: no write for" in text for text in told) == 1, told


@pytest.mark.long
def test_a_scheduled_drill_includes_members_added_since_its_start(tmp_path: Path) -> None:
    with LocalCluster.temporary(proxy=False, parent=tmp_path) as cluster:
        leader = cluster.up()
        follower = next(name for name in cluster.names if name != leader)
        log = tmp_path / "drill.log"
        with raftkv.connect(",".join(cluster.endpoints.values())) as kv:
            kv.put(KEY, DrillResult(at=time.time(), passed=True).to_bytes())
            with drilling(cluster, log) as driller:
                wait_for(lambda: "the next drill is due on" in log.read_text())
                _, newcomer = replace_member(cluster, follower)
                wait_for(lambda: leads(cluster, kv, newcomer))
                kv.delete(KEY)  # Without a last drill, the next one is due.
                wait_for(lambda: kv.get(KEY) or driller.poll() is not None, timeout_s=120)

    assert "transfer 1: no write for" in log.read_text()


@pytest.mark.long
@pytest.mark.rotated
def test_schedules_of_the_leader_and_of_zones_each_drill_once(tmp_path):
    with LocalCluster.temporary(proxy=False, zones="abc", flags=["--enable-drills"], parent=tmp_path) as cluster:
        cluster.up()
        logs = [tmp_path / "leader.log", tmp_path / "zones.log"]
        with drilling(cluster, logs[0]), drilling(cluster, logs[1], "--zone", "a"):
            wait_for(lambda: all("the next drill is due on" in log.read_text() for log in logs), timeout_s=150)

    assert [log.read_text().count("cleaning up") for log in logs] == [1, 1]


def leads(cluster: LocalCluster, kv: raftkv.Client, member: int) -> bool:
    """Whether this member is the leader after a leadership transfer to it."""
    with suppress(raftkv.RequestError):  # It has not caught up yet.
        kv.move_leader(member, endpoint=cluster.endpoint(cluster.wait_for_leader()))
    return kv.status().leader == member


@contextmanager
def drilling(cluster: LocalCluster, log: Path, *flags: str) -> Iterator[subprocess.Popen[bytes]]:
    """A scheduler. It ends before the cluster, because other clusters may get the same ports."""
    command = [sys.executable, "-m", "raftkv", "--endpoints", ",".join(cluster.endpoints.values())]
    with log.open("wb") as file:
        driller = subprocess.Popen([*command, "drill", "--every", "30d", *flags], stdout=file, stderr=file)
    try:
        yield driller
    finally:
        driller.kill()
        driller.wait()


def passed_at(endpoint: str) -> float:
    with urlopen(f"http://{endpoint}/metrics", timeout=20) as answer:
        text = answer.read().decode()
    name = "raftkv_last_drill_passed_timestamp_seconds "
    return next(float(line.removeprefix(name)) for line in text.splitlines() if line.startswith(name))
