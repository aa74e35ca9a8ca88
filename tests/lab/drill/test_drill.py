"""Drills of real nodes: their results, and that they leave no fault behind. Outage times are not tested.

A drill (`raftkv drill`) injects faults into a running cluster, one in each round. docs/glossary.md explains
*tie-breaker*.
"""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster, probe
from raftkv.lab.drill.demo import Reviver
from raftkv.lab.drill.faults import move_leader
from raftkv.lab.drill.lasting import LeaseHolder
from raftkv.lab.drill.lock import KEY
from raftkv.lab.drill.options import DrillError, Options
from raftkv.lab.drill.run import Drill
from raftkv.lab.drill.target import Target, discover, require_healthy
from raftkv.storage.data_dir import FORMAT_FILE, DataDir
from raftkv.system.process import wait_until
from tests.lab.drill.conftest import Begin, Run, has_no_fault_left, last_line, wait_for_line
from tests.support import wait_for

pytestmark = pytest.mark.long

LONG_OUTAGE_FLAGS = ("--max-outage", "60s")
WAIT_S = 60.0


def result_of(done: subprocess.CompletedProcess[str]) -> dict[str, Any]:
    found: dict[str, Any] = json.loads(done.stdout)
    problems = [round_["problems"] for round_ in found["rounds"]]
    assert (done.returncode, found["ok"]) == (0, True), (problems, done.stderr)
    return found


@pytest.mark.rotated
@pytest.mark.parametrize(
    "faults",
    [
        ("crash", "hang"),
        ("stop", "transfer"),
        ("partition", "partition-oneway"),
        ("disk-stall", "disk-full"),
        ("lose-disk",),
        ("restart-all",),
    ],
    ids=" ".join,
)
def test_a_drill_of_a_local_cluster_passes(run: Run, cluster: LocalCluster, faults: tuple[str, ...]) -> None:
    chosen = [word for fault in faults for word in ("--fault", fault)]

    found = result_of(run("--local", str(cluster.directory), *chosen, *LONG_OUTAGE_FLAGS, "--json"))

    assert [round_["fault"] for round_ in found["rounds"]] == list(faults)
    for round_ in found["rounds"]:
        assert round_["operations"] > 100
        assert round_["lost"] == []
        assert round_["linearizable"] == "linearizable"
        assert len(set(round_["hashes"].values())) == 1
        assert round_["write_outage_ms"] > 0
        assert round_["watch_silence_ms"] > 0
        assert round_["lease_survived"] or round_["write_outage_ms"] >= 5000
    has_no_fault_left(cluster)


def test_a_drill_of_a_pair_with_a_tie_breaker_passes(run: Run, tmp_path: Path) -> None:
    with LocalCluster.create(tmp_path / "pair", nodes=2, tie_breaker="", with_reaper=True) as pair:
        pair.up()
        wait_until(lambda: has_tie_breaker(pair), deadline_s=WAIT_S)

        found = result_of(
            run("--local", str(pair.directory), "--fault", "crash", "--rounds", "2", *LONG_OUTAGE_FLAGS, "--json")
        )

    assert [round_["lost"] for round_ in found["rounds"]] == [[], []]


def has_tie_breaker(cluster: LocalCluster) -> bool:
    try:
        return discover(list(cluster.endpoints.values())).voters == 2
    except DrillError:
        return False


def test_a_drill_of_a_remote_cluster_passes(run: Run, cluster: LocalCluster, tmp_path: Path) -> None:
    page = tmp_path / "drill.html"
    endpoints = ",".join(cluster.endpoints.values())
    faults = ("--fault", "transfer", "--fault", "hang", "--fault", "partition-oneway")

    done = run("--endpoints", endpoints, *faults, *LONG_OUTAGE_FLAGS, "--load", "200", "--report", str(page))

    assert done.returncode == 0, (done.stdout, done.stderr)
    assert done.stdout.count("passed") == 3
    assert page.read_text().count("<figure") == 3 * 2
    has_no_fault_left(cluster)


def test_a_remote_member_returns_after_it_has_lost_its_data(run: Run, cluster: LocalCluster) -> None:
    endpoints = ",".join(cluster.endpoints.values())

    with Reviver(cluster, after_s=3):
        done = run("--endpoints", endpoints, "--fault", "lose-disk", *LONG_OUTAGE_FLAGS, "--json")

    (round_,) = result_of(done)["rounds"]
    assert "as many members vote as before" in [mark["text"] for mark in round_["marks"]]
    has_no_fault_left(cluster)


def leadership(cluster: LocalCluster) -> tuple[str | None, int]:
    """The leader and its term, or without a leader the highest term."""
    answers = probe.statuses(cluster.endpoints, deadline_s=WAIT_S)
    terms = {name: one.term for name, one in answers.items() if isinstance(one, probe.NodeAnswer)}
    leader = probe.leader_of(answers)
    return leader, max(terms.values()) if leader is None else terms[leader]


class LeaderMover:
    """An observer that moves leadership during the warm-up, and a breaker that only notes its victim."""

    def __init__(self, cluster: LocalCluster, target: Target) -> None:
        self._cluster = cluster
        self._target = target

    def phase(self, text: str) -> None:
        if "before the fault" in text:
            first = require_healthy(self._target, WAIT_S)
            wait_for(lambda: self._move_from(first), "new leader")

    def _move_from(self, first: str) -> bool:
        with suppress(DrillError):  # On a busy host, a transfer can time out.
            move_leader(self._target, first)
        self.moved_to, self.moved_in_term = leadership(self._cluster)
        return self.moved_to not in (None, first)

    def make(self, _fault: str, leader: str, _number: int) -> str:
        self.victim, (_, self.broken_in_term) = leader, leadership(self._cluster)
        raise DrillError("the test has seen enough")

    def _ignore(self, *_: object) -> None:
        pass

    rates = finished = obstacle = restore = _ignore


async def test_a_drill_breaks_the_leader_at_the_time_of_the_fault(cluster: LocalCluster) -> None:
    target = discover(list(cluster.endpoints.values()))
    mover = LeaderMover(cluster, target)

    with pytest.raises(DrillError, match="seen enough"):
        await Drill(Options(faults=("crash",)), target, mover, mover).run()

    # On a busy host, leadership can move once more by itself.
    assert mover.victim == mover.moved_to or mover.broken_in_term > mover.moved_in_term
    await asyncio.to_thread(has_no_fault_left, cluster)


class Bystander:
    """An observer that notes when each phase begins, and a breaker that breaks nothing."""

    def __init__(self) -> None:
        self.began_at: dict[str, float] = {}

    def lasts_s(self, _fault: str) -> float:
        return float("inf")

    def phase(self, text: str) -> None:
        self.began_at[text.rpartition(": ")[2].split()[0]] = time.monotonic()

    def make(self, *_: object) -> str:
        return "nothing"

    rates = finished = obstacle = restore = lambda *_: None


async def test_the_wait_for_the_lease_after_the_clients_have_stopped_is_no_outage(cluster, monkeypatch) -> None:
    monkeypatch.setattr(LeaseHolder, "has_survived", lambda *_: asyncio.sleep(1, True))
    bystander = Bystander()
    drill = Drill(Options(faults=("crash",)), discover(list(cluster.endpoints.values())), bystander, bystander)

    await drill.run()

    (found,) = drill.rounds
    stopped_s = bystander.began_at["waiting"] - bystander.began_at["breaking"]
    assert max(found.write_gap[1], found.read_gap[1], found.bins[-1].at_s) <= stopped_s


def test_an_outage_beyond_the_limit_fails_the_drill(run: Run, cluster: LocalCluster) -> None:
    done = run("--local", str(cluster.directory), "--fault", "hang", "--max-outage", "1ms")

    assert done.returncode == 1
    assert "failed" in done.stdout
    assert "the limit is 0.001 s" in done.stderr
    has_no_fault_left(cluster)


def test_an_interrupted_drill_heals_its_fault_before_it_exits(begin: Begin, cluster: LocalCluster) -> None:
    process = begin("--local", str(cluster.directory), "--fault", "hang", "--json", *LONG_OUTAGE_FLAGS)
    wait_for_line(process, "paused")

    process.send_signal(signal.SIGINT)
    out, err = process.communicate(timeout=WAIT_S)

    found = json.loads(out)
    assert (found["ok"], found["rounds"][0]["problems"]) == (False, ["the round was interrupted"])
    with raftkv.connect(",".join(cluster.endpoints.values()), timeout=WAIT_S) as kv:
        saved = kv.get("raftkv-drill-last")
    assert saved is None or "interrupted" not in saved.text
    assert process.returncode == 130
    assert "interrupted: the drill has stopped" in err
    has_no_fault_left(cluster)


def test_a_drill_that_is_killed_leaves_no_node_broken(begin: Begin, run: Run, cluster: LocalCluster) -> None:
    process = begin("--local", str(cluster.directory), "--fault", "hang", *LONG_OUTAGE_FLAGS, "--prefix", "killed/")
    wait_for_line(process, "paused")

    process.kill()

    states = lambda: {cluster.process_state(name) for name in cluster.names}  # noqa: E731
    assert wait_until(lambda: states() == {"running"}, WAIT_S), states()
    again = run("--local", str(cluster.directory), "--prefix", "killed/")
    assert "keys under the prefix 'killed/'" in last_line(again)
    with raftkv.connect(",".join(cluster.endpoints.values())) as kv:
        kv.delete(prefix="killed/")
        kv.delete(KEY)
    has_no_fault_left(cluster)


def test_a_drill_fails_if_the_killed_node_does_not_restart(begin: Begin, tmp_path: Path) -> None:
    flags = ["--auto-rebuild=false"]  # Otherwise the node copies its data from the others.
    with LocalCluster.create(tmp_path / "cluster", proxy=False, with_reaper=True, flags=flags) as cluster:
        cluster.up()
        for name in cluster.names:  # A running node does not need the file, and changes it only once.
            file = cluster.data_path(name) / FORMAT_FILE
            wait_for(lambda file=file: DataDir.first_term_in(file.parent), "first term")
            file.unlink()
        process = begin(
            "--local", str(cluster.directory), "--fault", "crash", "--fault", "transfer", *LONG_OUTAGE_FLAGS, "--json"
        )
        dead = wait_for_line(process, "killed").split("killed ")[1].split()[0]

        out, err = process.communicate(timeout=WAIT_S)
        left = cluster.status()

        assert process.returncode == 1
        assert f"{dead} does not start again" in err.strip().splitlines()[-1]
        assert json.loads(out)["rounds"][0]["ok"] is False
        assert [node.name for node in left if node.pid is None] == [dead]
