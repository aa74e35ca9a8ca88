"""Attacks the client's promises with seeded programs, which run side by side on one cluster.

    python -m tests.client.promises.rounds --seeds 1000

A seed determines its client and its steps, and the first seed of a round the faults of the members. Timing is real.
"""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import re
import signal
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection
from random import Random

import click

import raftkv
import raftkv.testing
from raftkv.client.coordination import lease_calls
from tests.client.balancer import load_balancer
from tests.client.promises import program
from tests.client.promises.steps import TTL_S


class Round:
    """Leads the programs of some seeds through their phases, while it pauses members and moves the leader."""

    def __init__(self, cluster, kv, seeds, slack_s):
        self.cluster, self.kv, self.seeds, self.slack_s = cluster, kv, seeds, slack_s
        self.random = Random(seeds[0])
        self.ready = list(cluster.endpoints)
        self.programs, self.histories, self.faults = {}, {}, []
        self.doubtful = set()

    async def run(self):
        balancing = Random(self.seeds[0])
        async with load_balancer(lambda: balancing.choice(self.ready)) as address:
            try:
                self.start(address)
                await asyncio.to_thread(self.lead)
            finally:
                for seed in list(self.programs):
                    self.end(seed)
        return self.faults

    def start(self, address):
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload([program.__name__, "raftkv.testing", "click"])
        for seed in self.seeds:
            near, far = context.Pipe()
            with far:
                process = context.Process(target=program.run, args=(far, seed, self.ready, address, self.slack_s))
                process.start()
            self.programs[seed] = process, near

    def end(self, seed):
        process, pipe = self.programs.pop(seed)
        process.kill()
        process.join()
        pipe.close()

    def lead(self):
        names = self.cluster.names
        self.phase("connect")
        self.phase("attack", self.disturb)
        self.repeated_if_doubtful(self.pause_each_member)
        self.phase("answer")
        self.while_paused(names, lambda: self.phase("give_up_lock"))
        self.phase("answer")
        self.check_store()
        self.phase("close")
        self.repeated_if_doubtful(lambda: self.phase("bad_network"))
        for lease in self.kv.leases():
            with suppress(raftkv.NotFound):
                self.send(lease_calls.revoke(lease))

    def repeated_if_doubtful(self, action):
        self.doubtful = first = set()
        action()
        if first:
            self.doubtful = set()
            action()
            for seed, phase, fault in sorted(first & self.doubtful):
                self.report(seed, phase, [f"{fault}, twice"])

    def pause_each_member(self):
        """One of them is the member that a program uses."""
        for name in self.random.sample(self.cluster.names, len(self.cluster.names)):
            self.phase("warm_up")
            self.while_paused([name], lambda: self.phase("leave_silent_member"))

    def phase(self, name, meanwhile=lambda: None):
        for _, pipe in self.programs.values():
            pipe.send(name)
        meanwhile()
        end = time.monotonic() + program.SETUP_S + self.slack_s
        for seed, (process, pipe) in list(self.programs.items()):
            if pipe.poll(max(0, end - time.monotonic())):
                self.histories[seed], faults = pipe.recv()
            else:
                faults = ["it hangs; its stacks are on stderr"]
                os.kill(process.pid, signal.SIGUSR1)
                process.join(0.5)
                self.end(seed)
            self.doubtful |= {(seed, name, fault) for fault in faults if fault in program.DOUBTFUL}
            self.report(seed, name, [fault for fault in faults if fault not in program.DOUBTFUL])

    def report(self, seed, phase, faults):
        self.faults += [f"seed {seed} {self.histories.get(seed)}, {phase}: {fault}" for fault in faults]

    def while_paused(self, names, action):
        cluster = self.cluster
        self.ready = [cluster.endpoint(name) for name in cluster.names if name not in names] or self.ready
        cluster.pause(*names)
        try:
            action()
        finally:
            cluster.resume(*names)
            self.ready = list(cluster.endpoints)

    def disturb(self):
        for fault in self.random.sample(["pause", "move"], 2):
            time.sleep(self.random.uniform(0, 1))
            member = self.random.choice(sorted(self.kv.members(), key=lambda one: one.name))
            if fault == "pause":
                self.while_paused([member.name], lambda: time.sleep(self.random.uniform(0.2, 1.2)))
            else:
                with suppress(raftkv.RequestError):  # An election has come first.
                    self.kv.move_leader(member.id, endpoint=self.cluster.endpoint(self.cluster.leader), timeout=2)

    def check_store(self):
        """The clients are still open, so whatever they renew stays. Leases with a long TTL must have no key."""
        end = time.monotonic() + 3 * TTL_S + self.slack_s
        lasting = set()
        while True:
            self.phase("collect")
            time.sleep(0.5)
            keys = {item.name: int(item.name.split("/")[1]) for item in self.kv.range(prefix="held/")}
            left = [
                f"seed {seed} {self.histories[seed]}: {key} is left"
                for key, seed in keys.items()
                if seed in self.programs
            ]
            for lease in set(self.kv.leases()) - lasting:
                if self.send(lease_calls.granted_ttl(lease)) == program.LONG_TTL_S:
                    lasting.add(lease)
                else:
                    left.append(f"{self.seeds}: the lease {lease:x} is left, with {self.send(lease_calls.keys(lease))}")
            if not left and (count := sum(map(watch_count, self.cluster.endpoints))):
                left.append(f"{self.seeds}: {count} watches are left")
            if not left or time.monotonic() > end:
                self.faults += left
                return

    def send(self, operation):
        return self.kv._sender.runner.perform(operation, program.SETUP_S)


def watch_count(endpoint):
    with closing(HTTPConnection(endpoint, timeout=program.SETUP_S)) as connection:
        connection.request("GET", "/metrics")
        metrics = connection.getresponse().read().decode()
    return int(re.search(r"^etcd_debugging_mvcc_watcher_total (\d+)", metrics, re.MULTILINE)[1])


@click.command(help=__doc__)
@click.option("--first", default=0, help="The first seed.")
@click.option("--seeds", default=24, type=click.IntRange(1), help="Number of seeds.")
@click.option("--together", default=24, type=click.IntRange(1), help="Seeds in each round.")
@click.option("--slack", default=5.0, help="Seconds that a busy host may add to each time limit.")
def main(first, seeds, together, slack):
    fault_count, wanted = 0, range(first, first + seeds)
    with raftkv.testing.cluster(3, links=False) as cluster, cluster.connect(timeout=program.SETUP_S) as kv:
        kv.put("one-key", "")
        for start in range(0, seeds, together):
            some = wanted[start : start + together]
            faults = asyncio.run(Round(cluster, kv, some, slack).run())
            click.echo("\n".join([*faults, f"seeds {some[0]} to {some[-1]}: {len(faults)} faults"]))
            fault_count += len(faults)
    sys.exit(fault_count > 0)


if __name__ == "__main__":
    main()
