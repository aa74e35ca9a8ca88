"""Kill one or two of five members in each round, delete some of their disks, and start them again, under load.

    python -m tests.storage_faults.lost_disks --rounds 100 --seed 1

Three members vote, and two are spares. At most one voter loses its disk at a time: the data of a lost majority cannot be copied from anybody.
After each round, three members must vote and all must have the same data without a command. No acknowledged write may be missing.
"""

from __future__ import annotations

import argparse
import random
import shutil
import sys
import tempfile
from pathlib import Path

from raftkv.lab.cluster import LocalCluster
from tests.failover.load import load, write
from tests.failover.test_members import members
from tests.failover.test_spares import REPLACE_VOTERS_FLAGS, voters
from tests.support import wait_for


def run(directory: Path, *, rounds: int, seed: int) -> None:
    """Raises AssertionError if the cluster does not recover, or a write is lost."""
    rng = random.Random(seed)
    with LocalCluster.create(directory, nodes=5, proxy=False, flags=REPLACE_VOTERS_FLAGS, with_reaper=True) as cluster:
        cluster.up()
        wait_for(lambda: len(voters(cluster)) == 3, "two of five become spares")
        with load(cluster, writers=2) as traffic:
            for number in range(rounds):
                lose(cluster, rng, f"round {number + 1} of seed {seed}")
                write(traffic, 20)


def lose(cluster: LocalCluster, rng: random.Random, what: str) -> None:
    """One round."""
    before = voters(cluster)
    killed = rng.sample(cluster.names, rng.choice((1, 2)))
    emptied = [name for name in killed if rng.random() < 0.7]
    if before.issuperset(killed):
        emptied = emptied[:1]
    print(f"{what}: kills {killed}, empties {emptied}, voters {sorted(before)}", flush=True)  # noqa: T201
    cluster.kill(*killed)
    for name in emptied:
        shutil.rmtree(cluster.data_path(name))
    cluster.start(killed, wait=False)
    cluster.wait_ready()  # Until an emptied node has returned as a learner, its former member still counts as a voter.
    wait_for(
        lambda: len(members(cluster)) == 5 and len(voters(cluster)) == 3,
        f"{what}: three of five members vote",
    )
    cluster.wait_ready()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.SystemRandom().randrange(1 << 32))
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="raftkv-lost-disks-") as scratch:
        run(Path(scratch) / "cluster", rounds=arguments.rounds, seed=arguments.seed)
    return 0


if __name__ == "__main__":
    sys.exit(main())
