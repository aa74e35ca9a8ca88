"""The proofs of the continuous backup: `python -m benchmarks.disaster PROOF`, or `make disaster` for all of them.

    fires      destroys all members under load, takes over, and compares the loss with what was announced and listed
    take-over  the time from the command to the first write, for a large store
    points     restores random revisions and times, across elections, compactions and kills of the backup process
    outage     makes the archive unusable for a while, and measures the writes meanwhile
    cost       the processor time of the members, with and without a backup

Each proof prints one line of JSON, and fails if a write is lost or wrong.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import random
import shlex
import signal
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from statistics import median
from typing import Any

import raftkv
from raftkv.backup.archive import Archive, no_progress
from raftkv.backup.replay import Target, restored
from raftkv.backup.restore import span_for
from raftkv.cli.goformat import quote
from raftkv.errors import RequestError
from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.lab.cluster.process import wait_until
from raftkv.lab.cluster.second_site import RAFTKV, SecondSite
from raftkv.net.caller import Caller, Timeouts
from raftkv.pb import paths, rpc_pb2

TICK_S = 0.01
WAITING_MAX = 2000
TIMEOUTS = Timeouts(call_s=60.0, dial_s=10.0)
EVERYTHING = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")


@contextmanager
def sites(nodes: int = 3, earlier: str = "") -> Iterator[tuple[LocalCluster, SecondSite]]:
    with LocalCluster.temporary(nodes=nodes, proxy=False) as cluster, SecondSite(cluster) as site:
        if earlier:
            cluster.use_command("n3", shlex.split(earlier))
        cluster.up()
        yield cluster, site


class Load:
    """Puts new keys at a fixed rate during a `with` block, and records when each was sent and acknowledged."""

    def __init__(self, cluster: LocalCluster, rate: int, value_bytes: int) -> None:
        self.sent: dict[str, float] = {}
        self.acknowledged: dict[str, float] = {}
        self._is_over = False
        work = self._run(list(cluster.endpoints.values()), rate, value_bytes)
        self._thread = threading.Thread(target=asyncio.run, args=(work,))

    def __enter__(self) -> Load:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over = True
        self._thread.join()

    async def _run(self, endpoints: list[str], rate: int, value_bytes: int) -> None:
        async def put(key: str) -> None:
            with suppress(RequestError):
                await kv.put(key, os.urandom(value_bytes))
                self.acknowledged[key] = time.time()

        waiting: set[asyncio.Task[None]] = set()
        async with raftkv.aio.connect(endpoints, timeout=2.0) as kv:
            began = time.time()
            while not self._is_over:
                due = int((time.time() - began) * rate) - len(self.sent)
                for _ in range(min(due, WAITING_MAX - len(waiting))):
                    key = f"load/{began:.0f}/{len(self.sent):09}"
                    self.sent[key] = time.time()
                    waiting.add(task := asyncio.create_task(put(key)))
                    task.add_done_callback(waiting.discard)
                await asyncio.sleep(TICK_S)
            await asyncio.gather(*waiting)


def fire(options: argparse.Namespace) -> dict[str, float]:
    with sites() as (cluster, site):
        site.start_backup()
        site.wait_until_restored()
        with Load(cluster, options.rate, options.value_bytes) as load:
            wait_until(lambda: bool(load.acknowledged), TIMEOUTS.call_s)
            time.sleep(options.seconds + random.random())
            pids = [cluster.pid(name) for name in cluster.names]
            if options.with_backup and site.backup is not None:
                pids.insert(0, site.backup.pid)
            burnt_at = time.time()
            for pid in filter(None, pids):
                os.kill(pid, signal.SIGKILL)
        announced = site.take_over()
        with raftkv.connect(site.endpoint, timeout=60) as kv:
            there = {item.key.decode() for item in kv.range(prefix="load/", keys_only=True)}
            token = kv.put("token", "").revision
        assert token > 10**11, "a new fencing token is not larger than the old ones"
        site.start_backup()
        site.wait_until_restored(token)
        disks = [str(cluster.data_path(name)) for name in cluster.names]
        done = subprocess.run([*RAFTKV, "backup", "lost", site.archive, *disks], capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
    listed = {line[11:].split()[1] for line in done.stdout.splitlines()}
    lost = {key: at for key, at in load.acknowledged.items() if key not in there}
    unknown = load.sent.keys() - load.acknowledged.keys() - there
    certain, possible = ({quote(key.encode()).decode() for key in keys} for keys in (lost, unknown))
    assert min(lost.values(), default=burnt_at) >= announced["complete_at"], (
        "a write from before the announcement is lost"
    )
    assert certain <= listed <= certain | possible, f"{len(lost)} writes are lost, and {len(listed)} are listed"
    return {
        "lost_s": burnt_at - min(lost.values(), default=burnt_at),
        "announced_s": burnt_at - announced["complete_at"],
        "puts_per_s": len(load.acknowledged) / (burnt_at - min(load.sent.values())),
    }


def fires(options: argparse.Namespace) -> dict[str, Any]:
    rounds = [fire(options) for _ in range(options.count)]
    return {
        name: {"median": median(one[name] for one in rounds), "max": max(one[name] for one in rounds)}
        for name in rounds[0]
    }


def take_over(options: argparse.Namespace) -> dict[str, Any]:
    with sites(nodes=1) as (cluster, site):
        count = options.megabytes * 10**6 // options.value_bytes
        with raftkv.connect(cluster.endpoint("n1"), timeout=120) as kv:
            for start in range(0, count, 5000):
                kv.put_many(
                    {f"key/{n:09}": os.urandom(options.value_bytes) for n in range(start, min(count, start + 5000))}
                )
            revision = kv.put("last", "").revision
        site.start_backup()
        site.wait_until_restored(revision, deadline_s=3600)
        with Caller([cluster.endpoint("n1")], TIMEOUTS) as caller:  # The first verification would take a processor.
            while not any(one.verified_at for one in caller.call(paths.NODE_REPORT).backups):
                time.sleep(0.2)
        cluster.kill("n1")
        began = time.time()
        assert site.take_over()["restored_revision"] == revision
        return {
            "keys": count,
            "megabytes": options.megabytes,
            "first_write_s": time.time() - began,
        }


def points(options: argparse.Namespace) -> dict[str, Any]:
    """One client changes keys, leases and users, and records what the cluster has after each step."""
    with (
        sites(earlier=options.earlier) as (cluster, site),
        Caller(list(cluster.endpoints.values()), TIMEOUTS) as caller,
    ):
        flags = ("--interval", "100ms", "--base-every", "2s")
        site.start_backup(*flags)
        site.wait_until_restored()
        seen = []
        for step in range(options.count):
            if step % 25 == 5:
                leader = cluster.wait_for_leader()
                cluster.kill(leader)
                cluster.start([leader])
                cluster.wait_for_leader()
            if options.earlier and step == options.count // 2:
                cluster.use_command("n3", SERVE)
                cluster.restart("n3")
            if step % 10 == 2:
                site.start_backup(*flags)
            revision = _change(caller, step)
            leases = sorted(lease.ID for lease in caller.call(paths.LEASE_LEASES).leases)
            state = (list(caller.call(paths.RANGE, EVERYTHING).kvs), leases, list(caller.call(paths.USER_LIST).users))
            seen.append((revision, time.time(), state))
            time.sleep(random.uniform(0.02, 0.2))
        site.wait_until_restored(_change(caller, options.count))
        archive = Archive.at(site.archive)
        spans, behind = archive.spans(), []
        with tempfile.TemporaryDirectory() as scratch:
            for revision, moment, state in seen:
                assert _state_at(archive, spans, Target(revision=revision), Path(scratch, "s"))[1] == state, revision
                (reached, complete_at), _ = _state_at(archive, spans, Target(time=moment), Path(scratch, "s"))
                assert max((one[0] for one in seen if one[1] < complete_at), default=0) <= reached <= revision, moment
                behind.append(moment - complete_at)
        assert "comparison" not in (site.directory / "run.log").read_text(), site.log_tail("run")
        return {
            "revisions": len(seen),
            "times": len(seen),
            "timelines": len(spans),
            "cluster_versions": sorted({base.cluster_version for span in spans for base in span.bases}),
            "time_behind_median_s": median(behind),
        }


def _change(caller: Caller, step: int) -> int:
    """Make random changes, of which the last one creates a revision, and return that."""
    caller.call(paths.RANGE, key=b"any")  # Wait for a leader.
    if step % 7 == 0:
        caller.call(paths.USER_ADD, name=f"user{step}", options={"no_password": True})
    if step % 9 == 8:
        caller.call(paths.COMPACT, revision=caller.call(paths.RANGE, key=b"any").header.revision)
    if (leases := caller.call(paths.LEASE_LEASES).leases) and random.random() < 0.2:
        caller.call(paths.LEASE_REVOKE, ID=random.choice(leases).ID)
    caller.call(paths.DELETE_RANGE, key=b"key/%d" % random.randrange(30))
    lease = caller.call(paths.LEASE_GRANT, TTL=3600).ID if random.random() < 0.3 else 0
    put = caller.call(paths.PUT, key=b"key/%d" % random.randrange(30), value=b"%d" % step, lease=lease)
    return int(put.header.revision)


def _state_at(archive: Archive, spans: Any, target: Target, state: Path) -> tuple[tuple[int, float], Any]:
    with restored(archive, span_for(spans, target), target, state, no_progress) as replay:
        machine = replay.machine
        leases = sorted(lease.ID for lease in machine.leases.list().leases)
        found = (list(machine.range(EVERYTHING).kvs), leases, sorted(machine.records.users.users))
        return (machine.revision, replay.complete_at), found


def outage(options: argparse.Namespace) -> dict[str, Any]:
    with sites() as (cluster, site):
        site.start_backup()
        site.wait_until_restored()
        archive = Path(site.archive)
        with Load(cluster, options.rate, options.value_bytes) as load:
            time.sleep(min(options.seconds, 10))
            archive.rename(archive.with_name("away"))
            failed_at = time.time()
            time.sleep(options.seconds)
        archive.with_name("away").rename(archive)
        began = time.monotonic()
        with raftkv.connect(list(cluster.endpoints.values())) as kv:
            site.wait_until_restored(kv.put("last", "").revision, deadline_s=3600)
        waits = [(at >= failed_at, 1000 * (at - load.sent[key])) for key, at in load.acknowledged.items()]
        return {
            "put_median_ms_before": median(wait for is_during, wait in waits if not is_during),
            "put_median_ms_during": median(wait for is_during, wait in waits if is_during),
            "restored_after_s": time.monotonic() - began,
            "timelines": len(Archive.at(site.archive).spans()),
        }


def cost(options: argparse.Namespace) -> dict[str, Any]:
    """Alternates between a running and a paused backup."""
    with sites() as (cluster, site), Caller(list(cluster.endpoints.values()), TIMEOUTS) as caller:

        def used_s() -> float:
            reports = (caller.call_at(at, paths.NODE_REPORT, rpc_pb2.StatusRequest(), 10) for at in caller.endpoints)
            return sum(report.machine.processor_time for report in reports)

        site.start_backup()
        site.wait_until_restored()
        assert site.backup is not None
        per_put: dict[bool, list[float]] = {True: [], False: []}
        with Load(cluster, options.rate, options.value_bytes) as load:
            for is_running in (True, False) * options.count:
                site.backup.send(signal.SIGCONT if is_running else signal.SIGSTOP)
                time.sleep(1)  # The backup catches up.
                before_s, puts = used_s(), len(load.acknowledged)
                time.sleep(options.seconds)
                per_put[is_running].append(1e6 * (used_s() - before_s) / (len(load.acknowledged) - puts))
        running, paused = median(per_put[True]), median(per_put[False])
        return {"us_per_put_with": running, "us_per_put_without": paused, "percent": 100 * (running / paused - 1)}


PROOFS = {"fires": fires, "take-over": take_over, "points": points, "outage": outage, "cost": cost}


def parse(arguments: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("proof", choices=PROOFS)
    parser.add_argument("--count", type=int, default=100, help="fires, points, or rounds of cost (default: 100)")
    parser.add_argument("--rate", type=int, default=5000, help="puts per second (default: 5000)")
    parser.add_argument("--seconds", type=float, default=2, help="load before a fire, outage, or round (default: 2)")
    parser.add_argument("--value-bytes", type=int, default=256, help="(default: 256)")
    parser.add_argument("--megabytes", type=int, default=1000, help="values before a take-over (default: 1000)")
    parser.add_argument("--with-backup", action="store_true", help="a fire also kills the backup process")
    parser.add_argument("--earlier", default="", help="serve command of an earlier release, upgraded among the points")
    return parser.parse_args(arguments)


if __name__ == "__main__":
    chosen = parse()
    print(json.dumps(json.loads(json.dumps(PROOFS[chosen.proof](chosen)), parse_float=lambda x: round(float(x), 3))))
