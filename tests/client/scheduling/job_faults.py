"""A job queue under faults: `python -m tests.client.scheduling.job_faults --rounds 20 --seed 1`.

Each round adds jobs, and kills workers, kills or pauses a member, or compacts the history. While the fault lasts, the
queue must become empty. Then every worker gets a job that ends only when all have begun theirs, which shows that no job
waits while a worker is idle.
"""

import argparse
import contextlib
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

import raftkv
import raftkv.testing
from raftkv.client.scheduling import job_search
from tests.support import PROGRAM_S, wait_for

THREADS = 2
JOBS = 60
FAULTS = ("kill workers", "kill a member", "pause a member", "compact")


def work(directory, endpoints):
    job_search.ID_SWEEP_S = 3600  # The tidying of an idle worker would hide that it was not woken.
    with raftkv.connect(endpoints) as kv, (directory / "log").open("a", buffering=1) as log:
        for job in kv.queue("jobs", ttl=3, attempts=100, pauses=0):
            with job:
                log.write(f"began {job.id} {job.text} {os.getpid()}/{threading.get_ident()}\n")
                wait_for(lambda job=job: not (directory / job.text).exists())
                time.sleep(0.02)
                if job.text == "fails" and job.attempt == 1:
                    job.fail()
                else:
                    job.done(*([kv.op.put(f"done/{job.id}", "")] if job.text == "writes" else []))
                    log.write(f"finished {job.id}\n")


class Campaign:
    def __init__(self, stack, directory, seed):
        self.stack, self.directory, self.choose = stack, directory, random.Random(seed)
        self.cluster = stack.enter_context(raftkv.testing.cluster(3, links=False))
        self.kv = stack.enter_context(self.cluster.connect(timeout=PROGRAM_S))
        self.queue, self.added = self.kv.queue("jobs"), {}
        (directory / "log").touch()
        self.workers = [self.start_worker(first) for first in range(3)]

    def start_worker(self, first):
        endpoints = self.cluster.endpoints[first:] + self.cluster.endpoints[:first]
        command = [sys.executable, "-m", __spec__.name, "--work", self.directory, *endpoints]
        worker = self.stack.enter_context(subprocess.Popen(command))
        self.stack.callback(worker.kill)
        return worker

    def logged(self, event):
        lines = (self.directory / "log").read_text().split("\n")[:-1]
        return [words[1:] for words in map(str.split, lines) if words[0] == event]

    def add(self, texts):
        jobs = {str(len(self.added) + number): text for number, text in enumerate(texts)}
        self.added |= jobs
        adding = [self.queue.adding(text, id=one, delay=0.3 * (text == "delayed")) for one, text in jobs.items()]
        self.kv.txn().then(*adding).commit()

    def occupy_all_workers(self):
        count, name = THREADS * len(self.workers), f"gate-{len(self.added)}"
        (self.directory / name).touch()
        for _ in range(count):
            self.add([name])
        wait_for(lambda: len({who for _, text, who in self.logged("began") if text == name}) == count, "idle workers")
        (self.directory / name).unlink()

    def round(self, fault):
        choose, cluster, victim = self.choose, self.cluster, self.choose.randrange(3)
        begun = len(self.logged("began")) + min(JOBS, choose.randrange(JOBS + 20))
        self.add(choose.choices(("plain", "writes", "fails", "delayed"), (12, 3, 1, 1), k=JOBS))
        wait_for(lambda: len(self.logged("began")) >= begun, "the moment of the fault")
        with contextlib.ExitStack() as healing:
            if fault == "kill workers":
                self.workers[victim].kill()
                self.workers[victim] = self.start_worker(victim)
            elif fault == "compact":
                self.kv.compact(self.kv.put("mark", "").revision, physical=True)
            else:
                harm, heal = (cluster.kill, cluster.start) if "kill" in fault else (cluster.pause, cluster.resume)
                harm(cluster.names[victim])
                healing.callback(heal, cluster.names[victim])
            wait_for(lambda: not self.queue.count(), f"an empty queue after: {fault}")
            self.occupy_all_workers()


def run(*, rounds, seed):
    """Return the IDs of the jobs that were lost, and of those that were finished twice."""
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        campaign = Campaign(stack, Path(directory), seed)
        campaign.occupy_all_workers()
        for fault in campaign.choose.sample((FAULTS * rounds)[:rounds], rounds):
            campaign.round(fault)
        wait_for(lambda: not campaign.kv.count(prefix="jobs/"), "the end of all jobs")
        begun = {job_id for job_id, *_ in campaign.logged("began")}
        finished = Counter(job_id for (job_id,) in campaign.logged("finished"))
        written = Counter({item.name[5:]: item.version for item in campaign.kv.range(prefix="done/")})
    lost = [one for one, text in campaign.added.items() if one not in (written if text == "writes" else begun)]
    return lost, [one for one, count in (finished | written).items() if count > 1]


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--work", nargs="+", help="be a worker, with a directory and endpoints")
    arguments = parser.parse_args()
    if arguments.work:
        for _ in range(THREADS - 1):
            threading.Thread(target=work, args=(Path(arguments.work[0]), arguments.work[1:])).start()
        work(Path(arguments.work[0]), arguments.work[1:])
    lost, twice = run(rounds=arguments.rounds, seed=arguments.seed)
    sys.stdout.write(f"{arguments.rounds} faults; lost jobs: {lost}; finished twice: {twice}\n")
    sys.exit(bool(lost or twice))


if __name__ == "__main__":
    main()
