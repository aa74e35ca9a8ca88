"""Cut the power of one, a majority or all of three nodes under load, again and again.

    python -m tests.storage_faults.power_cuts --cuts 100        (make power-cuts CUTS=100)

Each new cluster runs under load through some cuts. At its end linearizable reads must return every acknowledged write,
and the hashes of all nodes must agree. The data of each node are on a separate disk (`disks.py`).
"""

from __future__ import annotations

import argparse
import json
import os
import random
import signal
import sys
import tempfile
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.lab.drill.traffic import Traffic
from raftkv.lab.errors import LabError
from tests.failover.load import load, write
from tests.rigs.disks import DISK_BYTES, Disk, disks_at, missing_for_disks
from tests.storage_faults import start_caches

NODES = 3
VICTIMS = {"one": 1, "majority": 2, "all": 3}
CUTS_PER_LIFE = 20
WRITES_BEFORE_CUT = (20, 400)
FLAGS = ("--snapshot-count", "500")
"""The log keeps few entries, so that compactions and snapshots happen between the cuts."""


@dataclass
class Summary:
    cuts: dict[str, int] = field(default_factory=lambda: dict.fromkeys(VICTIMS, 0))
    acknowledged: int = 0
    unknown: int = 0
    starts_with_cache: int = 0
    seconds: float = 0.0
    seed: int = 0
    failure: str | None = None


def cut(cluster: LocalCluster, disks: dict[str, Disk], victims: list[str]) -> None:
    """Stop the processes and then their disks within a millisecond, so that no node responds after its power was cut.

    A process that ran on could acknowledge data that are lost, which a real power cut does not cause: Linux lets an
    fdatasync that is in progress while its file system is shut down return success although the data are lost
    (measured: in 8 % of 60 cuts).
    """
    for pid in [cluster.pid(name) for name in victims]:
        if pid is not None:  # It may have exited because its disk had failed.
            os.kill(
                pid, signal.SIGSTOP
            )  # Takes effect before the process sees the result of a system call in progress.
    for name in victims:
        disks[name].cut_power()
    for name in victims:
        with suppress(LabError):  # It may have exited because its disk has failed.
            cluster.kill(name)
    for name in victims:
        disks[name].unmount()
        disks[name].mount()


def run_with_power_cuts(
    directory: Path,
    kinds: list[str],
    rng: random.Random,
    summary: Summary,
    *,
    progress: bool = False,
    with_cache: bool = False,
) -> None:
    """Run one cluster with a cut of each of these kinds. `with_cache` lets its members renew start caches meanwhile."""
    command, size = (start_caches.COMMAND, start_caches.DISK_BYTES) if with_cache else (SERVE, DISK_BYTES)
    cluster = LocalCluster.create(
        directory / "cluster", nodes=NODES, proxy=False, command=command, flags=FLAGS, with_reaper=True
    )
    names = cluster.names
    with disks_at([cluster.data_path(name) for name in names], directory / "images", size=size) as mounted, cluster:
        disks = dict(zip(names, mounted, strict=True))
        cluster.up()
        if with_cache:
            start_caches.fill_until_cached(cluster)
        with load(cluster) as traffic:
            for kind in kinds:
                write(traffic, rng.randint(*WRITES_BEFORE_CUT))
                victims = rng.sample(names, VICTIMS[kind])
                cut(cluster, disks, victims)
                cluster.start(victims)
                cluster.wait_for_leader()
                summary.cuts[kind] += 1
                if progress:
                    tell(summary, traffic)
        summary.acknowledged += traffic.counts.acknowledged
        summary.unknown += traffic.counts.unknown
        summary.starts_with_cache += sum(cluster.log_path(name).read_text().count(start_caches.USED) for name in names)


def tell(summary: Summary, traffic: Traffic) -> None:
    acknowledged = summary.acknowledged + traffic.counts.acknowledged
    print(f"\r{sum(summary.cuts.values())} cuts {summary.cuts}, {acknowledged} acknowledged", end="", flush=True)  # noqa: T201


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--cuts", type=int, default=100)
    parser.add_argument("--seed", type=int, default=None)
    parser.add_argument("--output", type=Path, default=Path(".raftkv/power-cuts"), help="folder of the summary")
    arguments = parser.parse_args()
    if (missing := missing_for_disks()) is not None:
        print(f"no {missing}: cannot mount a disk of its own for each node", file=sys.stderr)  # noqa: T201
        return 1
    seed = random.SystemRandom().randrange(1 << 32) if arguments.seed is None else arguments.seed
    rng, summary, began = random.Random(seed), Summary(seed=seed), time.monotonic()
    try:
        while (left := arguments.cuts - sum(summary.cuts.values())) > 0:
            kinds = [rng.choice(list(VICTIMS)) for _ in range(min(left, CUTS_PER_LIFE))]
            with tempfile.TemporaryDirectory(prefix="raftkv-power-") as directory:
                run_with_power_cuts(Path(directory), kinds, rng, summary, progress=True, with_cache=True)
    except Exception as error:
        summary.failure = f"{type(error).__name__}: {error}"
        raise
    finally:
        summary.seconds = round(time.monotonic() - began, 1)
        arguments.output.mkdir(parents=True, exist_ok=True)
        (arguments.output / "summary.json").write_text(json.dumps(asdict(summary), indent=2) + "\n")
        print(f"\n{json.dumps(asdict(summary))}")  # noqa: T201
    return 0


if __name__ == "__main__":
    sys.exit(main())
