"""A schedule of one job per second while machines are killed: `python -m tests.client.scheduling.machine_kills --kills 100`.

A machine is a node with four workers. All processes of the machine that runs the jobs are killed at once, and started
again when the schedule has continued. No period may be missed, and none done twice. Each run also adds jobs to a queue,
which all workers take.
"""

from __future__ import annotations

import argparse
import random
import subprocess
import sys
import time
from dataclasses import dataclass, field

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.support import PROGRAM_S, wait_for

WORKERS = 4
TTL_S = 1
JOBS_PER_RUN = 5


@dataclass
class Runs:
    """What the jobs have written.

    Attributes:
        late_s: for each period in order, from its beginning to that of its job.
        missed: periods without a run.
        repeated: periods that were done twice.
        jobs_lost, jobs_repeated: of those that were added to the queue.
        after_kills_s: for each kill, the greatest delay of the periods that followed.
    """

    late_s: list[float] = field(default_factory=list)
    missed: int = 0
    repeated: int = 0
    jobs_lost: int = 0
    jobs_repeated: int = 0
    after_kills_s: list[float] = field(default_factory=list)


class Machine:
    """A node and its workers."""

    def __init__(self, cluster: LocalCluster, name: str) -> None:
        self._cluster = cluster
        self._name = name
        others = [endpoint for other, endpoint in cluster.endpoints.items() if other != name]
        self.endpoint = cluster.endpoint(name)
        self._endpoints = [self.endpoint, *others]
        self._workers: list[subprocess.Popen[bytes]] = []

    def start_workers(self) -> None:
        command = [sys.executable, "-m", __spec__.name, "--work", *self._endpoints]
        self._workers = [subprocess.Popen(command) for _ in range(WORKERS)]

    def kill(self) -> None:
        for worker in self._workers:
            worker.kill()
        self._cluster.kill(self._name)
        self.kill_workers()

    def restart(self) -> None:
        self._cluster.start([self._name])
        self.start_workers()

    def kill_workers(self) -> None:
        for worker in self._workers:
            worker.kill()
            worker.wait()


def work(endpoints: list[str]) -> None:
    """Run the schedule as one of many workers."""
    with raftkv.connect(endpoints) as kv:

        def tick(run: raftkv.Run) -> None:
            late_s = time.time() - run.at.timestamp()
            at = int(run.at.timestamp())
            jobs = (queue.adding(f"worked/{at}/{number}") for number in range(JOBS_PER_RUN))
            run.done(kv.op.put(_key(at), f"{late_s:.3f} {endpoints[0]}"), *jobs)

        queue = kv.queue("jobs", ttl=TTL_S)
        with kv.every(1, tick, missed="all", ttl=TTL_S):
            for job in queue:
                do(kv, job)


def do(kv: raftkv.Client, job: raftkv.Job) -> None:
    with job:
        job.done(kv.op.put(job.text, "1"))


def run_through_kills(cluster: LocalCluster, *, kills: int, seed: int) -> Runs:
    """Kill machines while the schedule runs, and return what its jobs have written."""
    choose = random.Random(seed)
    machines = [Machine(cluster, name) for name in cluster.names]
    killed_at = []
    with raftkv.connect(list(cluster.endpoints.values()), timeout=30) as kv:
        try:
            for machine in machines:
                machine.start_workers()
            wait_for(lambda: kv.count(prefix="done/"), "first run")
            for _ in range(kills):
                time.sleep(2 + choose.random())  # At any moment of a period.
                last = next(iter(kv.range(prefix="done/", sort="mod_revision", descending=True, limit=1)))
                machine = next(machine for machine in machines if machine.endpoint == last.text.split()[1])
                killed_at.append(int(time.time()))
                machine.kill()
                following = _key(killed_at[-1] + 2)
                wait_for(lambda following=following: following in kv, "run after a kill")  # type: ignore[misc]
                machine.restart()
        finally:
            for machine in machines:
                machine.kill_workers()
        # Until then, the last request of a killed worker could still add or finish a job.
        wait_for(lambda: not kv.leases(), "end of the workers' leases")
        queue = kv.queue("jobs")
        while queue.count():
            do(kv, queue.get(timeout=PROGRAM_S))
        done = {int(item.name[5:]): item for item in kv.range(prefix="done/")}
        worked = [item.version for item in kv.range(prefix="worked/")]
    runs = Runs(jobs_lost=JOBS_PER_RUN * len(done) - len(worked), jobs_repeated=sum(version > 1 for version in worked))
    for at in range(min(done), max(done) + 1):
        if (item := done.get(at)) is None:
            runs.missed += 1
        else:
            runs.late_s.append(late_s_of(item))
            runs.repeated += item.version > 1
    for at in killed_at:
        runs.after_kills_s.append(max(late_s_of(done[second]) for second in range(at, at + 3) if second in done))
    return runs


def late_s_of(item: raftkv.KeyValue) -> float:
    return float(item.text.split()[0])


def _key(at: int) -> str:
    return f"done/{at}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=100)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--work", nargs="+", metavar="ENDPOINT", help="be a worker")
    arguments = parser.parse_args()
    if arguments.work:
        work(arguments.work)
        return
    with LocalCluster.temporary(nodes=3) as cluster:
        cluster.up()
        runs = run_through_kills(cluster, kills=arguments.kills, seed=arguments.seed)
    after = sorted(runs.after_kills_s)
    sys.stdout.write(
        f"{len(runs.late_s)} periods, {arguments.kills} machines killed: "
        f"{runs.missed} missed, {runs.repeated} done twice; "
        f"jobs from the queue: {runs.jobs_lost} lost, {runs.jobs_repeated} done twice. "
        f"Delay after a kill: median {after[len(after) // 2]:.2f} s, greatest {after[-1]:.2f} s\n"
    )


if __name__ == "__main__":
    main()
