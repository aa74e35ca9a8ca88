"""Measure how fast spares replace lost voters, and check that no acknowledged write is lost.

Three of five members vote. First, the benchmark kills one voter under load and deletes its data, with `--replace-after
10s`. The benchmark measures the time until the cluster can survive another failure, and proves this by killing another
voter. After that, each round kills one or two members at random, sometimes deletes their data, and starts them again.
At the end, the benchmark looks for every acknowledged write.
"""

from __future__ import annotations

import json
import random
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any

import click

import raftkv
from benchmarks.harness.runner import Result, benchmark, option
from benchmarks.harness.systems import note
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
WARM_S = 1.0
HOLD_S = 3.0
REQUEST_S = 20.0


@dataclass
class VoterLog:
    """Records which members vote, and every change of the voters that breaks a rule."""

    cluster: LocalCluster
    voters: dict[int, str] = field(default_factory=dict)
    """Names of the voting members by member ID. A member that returns without its data has a new ID."""
    changes: int = 0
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
        self.changes += 1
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


def wait_for_voters(cluster: LocalCluster, *, without: str = "") -> None:
    """Wait until `VOTERS` voting members are running."""
    end = time.monotonic() + WAIT_S
    while len(voting(cluster) - {without}) != VOTERS:
        if time.monotonic() > end:
            raise AssertionError(f"only {sorted(voting(cluster))} vote after {WAIT_S:.0f} s")
        time.sleep(POLL_INTERVAL_S)


def lose(cluster: LocalCluster, name: str, *, with_disk: bool) -> None:
    """Kill a member. With `with_disk`, also delete the member's data."""
    cluster.kill(name)
    if with_disk:
        shutil.rmtree(cluster.data_path(name))


def fill(cluster: LocalCluster, keys: int) -> None:
    with raftkv.connect(list(cluster.endpoints.values()), timeout=REQUEST_S) as kv:
        kv.put_many((f"filled/{number}", "x" * 100) for number in range(keys))


def measure_one_loss(cluster: LocalCluster, traffic: Traffic) -> dict[str, float]:
    """Kill a voter and delete its data. When a spare has replaced the first voter, kill another voter.

    Returns the time until the spare votes, and the longest time without a successful write after each of the two
    losses.
    """
    lost = cluster.wait_for_leader()
    began = time.monotonic()
    lose(cluster, lost, with_disk=True)
    wait_for_voters(cluster, without=lost)
    restored_s = time.monotonic() - began
    first_gap_s = traffic.longest_gap_s(began)
    began = time.monotonic()
    second = cluster.wait_for_leader()
    cluster.kill(second)
    time.sleep(HOLD_S)
    second_gap_s = traffic.longest_gap_s(began)
    cluster.start([lost, second])
    wait_for_voters(cluster)
    return {
        "restored_s": round(restored_s, 2),
        "first_outage_ms": round(1000 * first_gap_s, 1),
        "second_outage_ms": round(1000 * second_gap_s, 1),
    }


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
def five_members(replace_after: str) -> Iterator[tuple[LocalCluster, Traffic]]:
    """Start three voters and two spares. Yields the cluster, and clients that have not started to write yet."""
    flags = ("--voters", str(VOTERS), "--replace-after", replace_after)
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


def one_loss(keys: int) -> dict[str, Any]:
    """Measure the time until a spare has replaced a lost voter, with `--replace-after 10s`."""
    with five_members("10s") as (cluster, traffic):
        fill(cluster, keys)
        traffic.start()
        time.sleep(WARM_S)
        return {"keys": keys, **measure_one_loss(cluster, traffic), **lost_writes(traffic)}


def many_losses(rounds: int, seed: int) -> dict[str, Any]:
    """Kill members at random in each round, with `--replace-after 2s`."""
    rng = random.Random(seed)
    with five_members("2s") as (cluster, traffic):
        traffic.start()
        with VoterLog(cluster).running() as voters:
            for number in range(1, rounds + 1):
                play(cluster, rng, voters)
                if number % 10 == 0:
                    note(f"{number:>3}/{rounds} rounds, {voters.changes} changes of the voters")
        return {
            "rounds": rounds,
            "seed": seed,
            **lost_writes(traffic),
            "changes": voters.changes,
            "complaints": voters.complaints,
        }


@benchmark("replacement")
@option("--rounds", type=click.IntRange(0), default=10, help="Number of rounds; use 100 for published figures.")
@option("--seed", default=1, help="Seed for the random choice of the members to kill.")
@option("--keys", default=100_000, help="Number of keys in the store before the first member is killed.")
def main(rounds: int, seed: int, keys: int) -> Result:
    """Measure how fast spares replace lost voters, and look for lost writes.

    \b
    python -m benchmarks.replacement --rounds 5
    python -m benchmarks.replacement --rounds 100 --seed 2
    """  # noqa: D301 - click reads the \b
    one, many = one_loss(keys), many_losses(rounds, seed)
    figures = {"one_loss": one, "many_losses": many}
    return Result(figures, [json.dumps(figures, indent=1)], not (one["lost"] or many["lost"] or many["complaints"]))


if __name__ == "__main__":
    main()
