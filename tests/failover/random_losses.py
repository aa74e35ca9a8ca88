"""Kills one or two of five members at random, sometimes with their data, while spares replace the lost voters."""

from __future__ import annotations

import random
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import raftkv
from raftkv.errors import RequestError
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill.traffic import Traffic
from tests.rigs.scratch import scratch_directory

VOTERS = 3
MEMBERS = 5
SETTLE_S = 60.0
"""Time, in seconds, within which the leader must not reverse a change of the voters."""
WAIT_S = 120.0
POLL_INTERVAL_S = 0.05
REQUEST_S = 20.0


@dataclass
class VoterLog:
    """Records which members vote, and every change of the voters that breaks a rule."""

    cluster: LocalCluster
    voters: dict[int, str] = field(default_factory=dict)
    """Names of the voting members by member ID. A member that returns without its data has a new ID."""
    complaints: list[str] = field(default_factory=list)
    _ended_at: dict[frozenset[int], float] = field(default_factory=dict)
    _died_at: dict[str, float] = field(default_factory=dict)
    _stopping: threading.Event = field(default_factory=threading.Event)

    @contextmanager
    def running(self) -> Iterator[VoterLog]:
        """Check the list of members repeatedly, until the `with` block ends."""
        thread = threading.Thread(target=self._run)
        thread.start()
        try:
            yield self
        finally:
            self._stopping.set()
            thread.join()

    def killed(self, name: str) -> None:
        self._died_at[name] = time.monotonic()

    def _run(self) -> None:
        with raftkv.connect(list(self.cluster.endpoints.values()), timeout=REQUEST_S) as kv:
            while not self._stopping.wait(POLL_INTERVAL_S):
                with suppress(RequestError):
                    # The read must be linearizable, because a member that is behind would return an old list.
                    members = kv.members(linearizable=True)
                    voters = {one.id: one.name for one in members if not one.is_learner}
                    self._compare(voters, {one.id for one in members})

    def _compare(self, voters: dict[int, str], members: set[int]) -> None:
        now, before = time.monotonic(), self.voters
        # During a joint membership change, the old voters and the new voters vote.
        if voters.keys() == before.keys() or len(voters) > VOTERS:
            return
        self.voters = voters
        if not before:
            return
        self._ended_at[frozenset(before)] = now
        # If a voter has lost its disk, it leaves the cluster, and any spare may replace it at once.
        if (
            len(before) == len(voters) == VOTERS
            and before.keys() <= members
            and now - self._ended_at.get(frozenset(voters), now - SETTLE_S) < SETTLE_S
        ):
            self.complaints.append(
                f"a change was undone: {sorted(voters.values())} vote again, after {sorted(before.values())}"
            )
        for node in before.keys() - voters.keys():
            if before[node] not in self._died_at:
                self.complaints.append(f"{before[node]} lost its vote, but had never failed")


def voting(cluster: LocalCluster) -> set[str]:
    """Return the names of the voting members whose processes are running."""
    with raftkv.connect(list(cluster.endpoints.values()), timeout=REQUEST_S) as kv:
        names = {one.name for one in kv.members() if not one.is_learner}
    return {name for name in names if cluster.process_state(name) == "running"}


def wait_for_voters(cluster: LocalCluster) -> None:
    """Wait until `VOTERS` voting members are running."""
    end = time.monotonic() + WAIT_S
    while len(voting(cluster)) != VOTERS:
        if time.monotonic() > end:
            raise AssertionError(f"only {sorted(voting(cluster))} vote after {WAIT_S:.0f} s")
        time.sleep(POLL_INTERVAL_S)


def lose(cluster: LocalCluster, name: str, *, with_disk: bool) -> None:
    """Kill a member. With `with_disk`, also delete the member's data."""
    cluster.kill(name)
    if with_disk:
        shutil.rmtree(cluster.data_path(name))


def play(cluster: LocalCluster, rng: random.Random, voters: VoterLog) -> None:
    """Kill one or two members, and start them again after a random time.

    At most one member loses its data at a time, because two members could have the only copies of a write.
    """
    victims = rng.sample(cluster.names, rng.choice((1, 2)))
    for number, name in enumerate(victims):
        voters.killed(name)
        lose(cluster, name, with_disk=number == 0 and rng.random() < 0.5)
    time.sleep(rng.choice((0.1, 1.0, 4.0)))
    cluster.start(victims)
    wait_for_voters(cluster)


@contextmanager
def five_members() -> Iterator[tuple[LocalCluster, Traffic]]:
    """Start three voters and two spares. Yields the cluster, and clients that have not started to write yet."""
    flags = ("--voters", str(VOTERS), "--replace-after", "2s")
    parent = scratch_directory()
    with LocalCluster.temporary(nodes=MEMBERS, proxy=False, flags=flags, parent=parent) as cluster:
        cluster.up()
        wait_for_voters(cluster)
        with Traffic(list(cluster.endpoints.values()), timeout_s=REQUEST_S) as traffic:
            yield cluster, traffic


def lost_writes(traffic: Traffic) -> dict[str, int]:
    traffic.stop()
    verdict = traffic.read_back(deadline_s=WAIT_S)
    return {"acknowledged": verdict.acknowledged, "lost": len(verdict.lost)}


def many_losses(rounds: int, seed: int) -> dict[str, Any]:
    rng = random.Random(seed)
    with five_members() as (cluster, traffic):
        traffic.start()
        with VoterLog(cluster).running() as voters:
            for _ in range(rounds):
                play(cluster, rng, voters)
        return {**lost_writes(traffic), "complaints": voters.complaints}
