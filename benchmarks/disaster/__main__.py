"""The proofs of the continuous backup: `python -m benchmarks.disaster PROOF`, or `make disaster` for all of them.

    fires      destroys all members under load, takes over, and compares the loss with what was announced and listed
    take-over  the time from the command to the first write, for a large store
    points     restores random revisions and times, across elections, compactions and kills of the backup process
    outage     one archive hangs and another one is full for a while; measures the writes meanwhile
    kills      kills the backup process before each step that changes a file, and lets another one continue
    cost       the processor time of the members, with and without a backup
    import     one client writes values of 1 MB at full speed; counts the gaps, and the time until all can be restored
    day        the requests to restore and to verify a generated day with a write in every second
    errors     runs, verifies and restores a backup while requests to S3 fail or break off (--s3 0.05)

Each proof prints its progress to stderr and then one line of JSON, and fails if a write is lost or wrong.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import json
import os
import random
import shlex
import shutil
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, redirect_stderr, redirect_stdout, suppress
from pathlib import Path
from statistics import median
from typing import Any

import raftkv
from benchmarks.disaster.faults import TIMEOUTS, Killer, Outage, backing_up
from benchmarks.disaster.s3 import minio, new_archive
from benchmarks.disaster.sizes import day, import_
from raftkv.backup.archive import Archive, base_name, no_progress
from raftkv.backup.board import Options
from raftkv.backup.plan import plan_for
from raftkv.backup.replay import LATEST, Target
from raftkv.backup.verifying import verify
from raftkv.backup.work_directory import NOTE, WorkDirectory
from raftkv.cli.goformat import quote
from raftkv.cli.main import run
from raftkv.errors import RequestError, Unavailable
from raftkv.lab.cluster import SERVE, LocalCluster
from raftkv.lab.cluster.second_site import SecondSite
from raftkv.net.caller import Caller
from raftkv.pb import paths, rpc_pb2
from raftkv.pb.backup_pb2 import Status
from raftkv.system.process import wait_until

TICK_S = 0.01
WAITING_MAX = 2000
LONG_S = 3600.0
PROGRESS_S = 10.0
EVERYTHING = rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0")


def say(text: str) -> None:
    print(time.strftime("%H:%M:%S"), text, file=sys.stderr, flush=True)


def wait(condition: Callable[[], bool], what: str, deadline_s: float = 2 * TIMEOUTS.call_s) -> None:
    end = time.monotonic() + deadline_s
    while not wait_until(condition, PROGRESS_S):
        assert time.monotonic() < end, f"waited {deadline_s:g} s for {what}"
        say(f"waiting for {what}")


@contextmanager
def sites(nodes: int = 3, earlier: str = "", archive: str = "") -> Iterator[tuple[LocalCluster, SecondSite]]:
    with LocalCluster.temporary(nodes=nodes, proxy=False) as cluster, SecondSite(cluster, archive) as site:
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
        self.stop()
        self._thread.join()

    def stop(self) -> None:
        """Send no further puts. The end of the block waits for the outcomes of the others."""
        self._is_over = True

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


def fire(options: argparse.Namespace, *, backs_up_again: bool) -> dict[str, float]:
    with sites(archive=new_archive(options.proxy)) as (cluster, site):
        site.start_backup()
        wait((site.directory / "standby" / NOTE).exists, "the standby")  # Its report to the members comes later.
        with Load(cluster, options.rate, options.value_bytes) as load:
            wait(lambda: bool(load.acknowledged), "the first write")
            time.sleep(options.seconds + random.random())
            pids = [cluster.pid(name) for name in cluster.names]
            if options.with_backup and site.backup is not None:
                pids.insert(0, site.backup.pid)
            burnt_at = time.time()
            for pid in filter(None, pids):
                os.kill(pid, signal.SIGKILL)
            load.stop()
            announced = site.take_over()
        with raftkv.connect(site.endpoint, timeout=60) as kv:
            there = {item.key.decode() for item in kv.range(prefix="load/", keys_only=True)}
            token = kv.put("token", "").revision
        assert token > 10**11, "a new fencing token is not larger than the old ones"
        if backs_up_again:
            site.start_backup()
            site.wait_until_restored(token)
        with redirect_stdout(io.StringIO()) as out, redirect_stderr(io.StringIO()) as err:
            code = run(["backup", "lost", site.archive, *(str(cluster.data_path(name)) for name in cluster.names)])
        assert code == 0, err.getvalue()
    listed = {line[11:].split()[1] for line in out.getvalue().splitlines()}
    lost = {key: at for key, at in load.acknowledged.items() if key not in there}
    unknown = load.sent.keys() - load.acknowledged.keys() - there
    certain, possible = ({quote(key.encode()).decode() for key in keys} for keys in (lost, unknown))
    assert all(at >= announced["complete_at"] for at in lost.values()), "a write from before the announcement is lost"
    assert certain <= listed <= certain | possible, f"{len(lost)} writes are lost, and {len(listed)} are listed"
    return {
        "lost_s": burnt_at - min(lost.values(), default=burnt_at),
        "announced_s": burnt_at - announced["complete_at"],
        "puts_per_s": len(load.acknowledged) / (burnt_at - min(load.sent.values())),
    }


def fires(options: argparse.Namespace) -> dict[str, Any]:
    rounds = []
    for number in range(options.count):
        rounds.append(one := fire(options, backs_up_again=number % 10 == 0))
        worst_s = max(earlier["lost_s"] for earlier in rounds)
        say(
            f"fire {number + 1} of {options.count} at {one['puts_per_s']:.0f} puts/s: lost {one['lost_s']:.2f} s, "
            f"at most {worst_s:.2f} s so far"
        )
    return {
        name: {"median": median(one[name] for one in rounds), "max": max(one[name] for one in rounds)}
        for name in rounds[0]
    }


def take_over(options: argparse.Namespace) -> dict[str, Any]:
    with sites(nodes=1) as (cluster, site):
        count = options.megabytes * 10**6 // options.value_bytes
        with raftkv.connect(cluster.endpoint("n1"), timeout=120) as kv:
            for start in range(0, count, 5000):
                if start % 100_000 == 0:
                    say(f"written {start:,} of {count:,} keys")
                kv.put_many(
                    {f"key/{n:09}": os.urandom(options.value_bytes) for n in range(start, min(count, start + 5000))}
                )
            revision = kv.put("last", "").revision
        site.start_backup()
        say("waiting for the base and the standby")
        site.wait_until_restored(revision, deadline_s=LONG_S)
        with Caller([cluster.endpoint("n1")], TIMEOUTS) as caller:  # The first verification would take a processor.
            wait(lambda: _report(caller, site.archive).verified_at > 0, "the first verification", LONG_S)
        cluster.kill("n1")
        began = time.time()
        assert site.take_over()["restored_revision"] == revision
        return {
            "keys": count,
            "megabytes": options.megabytes,
            "first_write_s": time.time() - began,
        }


def _report(caller: Caller, archive: object) -> Status:
    """Return what the backup process of an archive has last reported to a member."""
    time.sleep(5 * TICK_S)  # A report is work for the member.
    return next((one for one in caller.call(paths.NODE_REPORT).backups if one.archive == str(archive)), Status())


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
                say(f"recorded {step} of {options.count} points")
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
        versions = sorted({base.cluster_version for span in spans for base in span.bases})
        assert len(versions) > 1 or not options.earlier, f"the cluster was not upgraded: it had version {versions}"
        say(f"restoring {len(seen)} revisions and {len(seen)} times")
        with tempfile.TemporaryDirectory() as scratch:
            for revision, moment, state in seen:
                assert _state_at(archive, Target(revision=revision), Path(scratch, "s"))[1] == state, revision
                (reached, complete_at), _ = _state_at(archive, Target(time=moment), Path(scratch, "s"))
                assert max((one[0] for one in seen if one[1] < complete_at), default=0) <= reached <= revision, moment
                behind.append(moment - complete_at)
        assert "comparison" not in (site.directory / "run.log").read_text(), site.log_tail("run")
        return {
            "revisions": len(seen),
            "times": len(seen),
            "timelines": len(spans),
            "cluster_versions": versions,
            "time_behind_median_s": median(behind),
        }


def _change(caller: Caller, step: int) -> int:
    """Make random changes, of which the last one creates a revision, and return that."""
    with suppress(Unavailable):  # An election can interrupt the changes. The caller reads what has become of them.
        return _try_change(caller, step)
    return int(caller.call(paths.PUT, key=b"interrupted").header.revision)


def _try_change(caller: Caller, step: int) -> int:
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


def _state_at(archive: Archive, target: Target, state: Path) -> tuple[tuple[int, float], Any]:
    """A killed backup process can leave a long pause, for which this accepts the state before it."""
    with plan_for(archive, target, no_progress, accepts_earlier=True).restored(state, no_progress) as replay:
        machine = replay.machine
        leases = sorted(lease.ID for lease in machine.leases.list().leases)
        found = (list(machine.range(EVERYTHING).kvs), leases, sorted(machine.records.users.users))
        return (machine.revision, replay.complete_at), found


def outage(options: argparse.Namespace) -> dict[str, Any]:
    with sites() as (cluster, site), ExitStack() as stack:
        endpoints, switch = list(cluster.endpoints.values()), site.directory / "outage"
        caller = stack.enter_context(Caller(endpoints, TIMEOUTS))
        hanging, full = archives = site.directory / "hanging", site.directory / "full"
        for archive in archives:
            work, fault = site.directory / f"work-{archive.name}", Outage(archive, switch, hangs=archive is hanging)
            stack.enter_context(backing_up(archive, work, endpoints, Options(), fault))

        def have_restored(revision: int) -> bool:
            return all(_report(caller, archive).restored_revision >= revision for archive in archives)

        wait(lambda: have_restored(1), "the standbys")
        with Load(cluster, options.rate, options.value_bytes) as load:
            time.sleep(min(options.seconds, 10))
            switch.touch()
            failed_at = time.time()
            while (left_s := failed_at + options.seconds - time.time()) > 0:
                say(f"{left_s:.0f} s of the outage are left; {len(load.acknowledged):,} puts so far")
                time.sleep(min(left_s, 3 * PROGRESS_S))
            wait(lambda: "No space left" in str(_report(caller, full).problems), "the report of the full archive")
            assert _report(caller, hanging).stored_at < failed_at + 1, "the hanging archive is reported as current"
        switch.unlink()
        began, revision = time.monotonic(), caller.call(paths.PUT, key=b"last").header.revision
        wait(lambda: have_restored(revision), "the standbys", LONG_S)
        restored_after_s = time.monotonic() - began
        waits = [(at >= failed_at, 1000 * (at - load.sent[key])) for key, at in load.acknowledged.items()]
        return {
            "put_median_ms_before": median(wait for is_during, wait in waits if not is_during),
            "put_median_ms_during": median(wait for is_during, wait in waits if is_during),
            "failed_puts": len(load.sent) - len(load.acknowledged),
            "restored_after_s": restored_after_s,
            "timelines": [len(_verified(archive).spans()) for archive in archives],
        }


def _verified(path: Path) -> Archive:
    archive = Archive.at(str(path))
    assert not (faults := verify(archive, archive.spans(), no_progress)), faults
    return archive


def kills(options: argparse.Namespace) -> dict[str, Any]:
    """Each round begins with an empty archive, and has a step that no earlier round had. The last one has none."""
    steps: list[str] = []
    with sites(nodes=1) as (cluster, site), Caller([cluster.endpoint("n1")], TIMEOUTS) as caller:
        while len(steps) < options.count:
            (directory := site.directory / "round").mkdir()
            if not (step := _kill_at_new_step(caller, directory, frozenset(steps))):
                return {"steps": len(steps), "is_complete": True}
            steps.append(step)
            say(f"kill {len(steps)}: {step}")
            _check_continued(caller, directory)
            shutil.rmtree(directory)
    return {"steps": len(steps), "is_complete": False}


def _kill_at_new_step(caller: Caller, directory: Path, known: frozenset[str]) -> str:
    """Return the step at which the process was killed; empty if it has lived to replace and delete its second base."""
    archive, killer = directory / "archive", Killer(known, directory / "step")
    hurried = Options(interval_s=0.05, base_every_s=0.2, verify_every_s=0.1, keep_s=0.1)
    with backing_up(archive, directory / "work", caller.endpoints, hurried, killer) as child:

        def has_ended() -> bool:
            caller.call(paths.PUT, key=b"key/%d" % random.randrange(30), value=os.urandom(8))
            has_expired = (archive / "expired").exists() and Archive.at(str(archive)).first_kept() > (1, 2)
            return not child.is_alive() or (has_expired and not (archive / base_name(1, 2)).exists())

        wait(has_ended, "a new step")
        assert child.exitcode in (None, -signal.SIGKILL), f"the backup has ended with {child.exitcode}"
    return killer.note.read_text().partition("\n")[0] if killer.note.exists() else ""


def _check_continued(caller: Caller, directory: Path) -> None:
    """Start a process on the files of a killed one, and compare its archive with the cluster."""
    archive, work = directory / "archive", WorkDirectory(directory / "work")
    revision = caller.call(paths.PUT, key=b"last").header.revision
    with backing_up(archive, work.path, caller.endpoints, Options(interval_s=0.05, keep_s=0)):
        wait(lambda: (note := work.note()) is not None and note.stamp.revision == revision, "the standby")
    intact = _verified(archive)
    keys, _, _ = _state_at(intact, LATEST, directory / "state")[1]
    assert keys == list(caller.call(paths.RANGE, EVERYTHING).kvs), "the archive differs from the cluster"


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
                say(f"{per_put[is_running][-1]:.0f} µs per put {'with' if is_running else 'without'} the backup")
        running, paused = median(per_put[True]), median(per_put[False])
        return {"us_per_put_with": running, "us_per_put_without": paused, "percent": 100 * (running / paused - 1)}


def errors(options: argparse.Namespace) -> dict[str, Any]:
    with sites(nodes=1, archive=new_archive(options.proxy)) as (cluster, site):
        site.start_backup("--interval", "100ms")
        site.wait_until_restored()
        with Load(cluster, options.rate, options.value_bytes):
            time.sleep(options.seconds)
        with Caller([cluster.endpoint("n1")], TIMEOUTS) as caller:
            site.wait_until_restored(caller.call(paths.PUT, key=b"last").header.revision, deadline_s=LONG_S)
            keys = list(caller.call(paths.RANGE, EVERYTHING).kvs)
        with redirect_stdout(sys.stderr):
            assert run(["backup", "verify", site.archive]) == 0
            assert run(["backup", "restore", site.archive, "--data-dir", str(site.directory / "new")]) == 0
        with closing(Archive.at(site.archive)) as archive:
            assert _state_at(archive, LATEST, site.directory / "state")[1][0] == keys, "the restored keys differ"
    fates = options.proxy.fates
    return {"keys": len(keys), "requests": fates.total(), "failed": fates.total() - fates[""]}


S3_PROOFS = ("fires", "import", "day", "errors")
PROOFS = {
    "fires": fires,
    "take-over": take_over,
    "points": points,
    "outage": outage,
    "kills": kills,
    "cost": cost,
    "import": import_,
    "day": day,
    "errors": errors,
}


def parse(arguments: list[str] | None = None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("proof", choices=PROOFS)
    parser.add_argument("--count", type=int, default=100, help="fires, points, kills, or rounds of cost (default: 100)")
    parser.add_argument("--rate", type=int, default=5000, help="puts per second (default: 5000)")
    parser.add_argument("--seconds", type=float, default=2, help="load before a fire, outage, or round (default: 2)")
    parser.add_argument("--value-bytes", type=int, default=256, help="(default: 256)")
    parser.add_argument(
        "--megabytes", type=int, default=1000, help="values of a take-over or an import (default: 1000)"
    )
    parser.add_argument("--with-backup", action="store_true", help="a fire also kills the backup process")
    parser.add_argument("--earlier", default="", help="serve command of the last release, upgraded among the points")
    parser.add_argument("--s3", type=float, metavar="SHARE", help="use MinIO, and let this share of the requests fail")
    parser.add_argument("--json", action="store_true", help="accepted as by all benchmarks; the result is always JSON")
    parser.set_defaults(proxy=None)
    options = parser.parse_args(arguments)
    if options.s3 is None and options.proof == "errors":
        options.s3 = 0.05
    if options.s3 is not None and not (options.proof in S3_PROOFS and 0 <= options.s3 < 1):
        parser.error(f"--s3 needs a share from 0 to below 1, and one of the proofs {', '.join(S3_PROOFS)}")
    return options


def prove(options: argparse.Namespace) -> dict[str, Any]:
    with nullcontext() if options.s3 is None else minio(options.s3) as options.proxy:
        return PROOFS[options.proof](options)


if __name__ == "__main__":
    print(json.dumps(json.loads(json.dumps(prove(parse())), parse_float=lambda x: round(float(x), 3))))
