"""Runs the application on three hosts through the months of a year, and checks what it has written."""

from __future__ import annotations

import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

import raftkv
from raftkv.system.process import end_all
from tests.embedded.conftest import member_process_in
from tests.rigs.gauges import MIB, allocated_bytes, memory_bytes
from tests.support import PROGRAM_S, free_port, wait_for
from tests.year import application
from tests.year.application import CHAINS, job_of

POLL_S = 0.25
PROGRESS_S = 30


@dataclass(frozen=True)
class Month:
    """The rate during a month, and the sizes on the first host at its end."""

    jobs_per_s: int
    member_mib: int
    application_mib: int
    disk_mib: int


class Host:
    """One host, whose member outlives a restart of its application if `linger_s` is long enough."""

    def __init__(self, directory: Path, hosts: list[str], number: int, quota: str, linger_s: float) -> None:
        self.home = directory / f"host{number}"
        self._arguments = [str(self.home), ",".join(hosts), hosts[number], quota, str(linger_s)]
        self.start()

    def start(self) -> None:
        command = [sys.executable, application.__file__, *self._arguments]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE)

    def wait_until_ready(self) -> None:
        assert self.process.stdout is not None
        with self.process.stdout as output:
            assert select.select([output], [], [], PROGRAM_S)[0], f"{self.home} is not ready"
            assert output.readline() == b"ready\n", f"{self.home} did not start"

    def deploy(self) -> None:
        """Restart the application in an orderly way."""
        self.process.send_signal(signal.SIGTERM)
        assert self.process.wait(PROGRAM_S) == 0, f"the application of {self.home} has failed while it stopped"
        self.start()
        self.wait_until_ready()

    def kill(self) -> None:
        """Kill the application and the member."""
        self.process.kill()
        self.process.wait(PROGRAM_S)
        if self.process.stdout is not None:
            self.process.stdout.close()
        if (self.home / "node/LOCK").exists():
            end_all([member_process_in(self.home)], grace_s=0)


def run_year(
    directory: Path, *, jobs: int, months: int, quota: str, report: Callable[[int, Month], object]
) -> list[Month]:
    """Do at least `jobs` jobs. The member of the first host is never restarted, so its memory would show a leak.

    Raises:
        AssertionError: an application has failed, or work was lost or completed twice.
    """
    port, results = free_port(), list[Month]()
    addresses = [f"127.0.0.{number}:{port}" for number in (2, 3, 4)]
    with ExitStack() as stack:
        hosts = []
        for number, linger_s in enumerate((PROGRAM_S, 0, 0)):
            hosts.append(Host(directory, addresses, number, quota, linger_s))
            stack.callback(hosts[-1].kill)
        for host in hosts:
            host.wait_until_ready()
        kv = stack.enter_context(raftkv.connect(f"unix://{hosts[0].home}/kv.sock", timeout=PROGRAM_S))
        queue = kv.queue("jobs")
        for chain in range(CHAINS):
            queue.put(job_of(chain, 1))
        for month in range(months):
            if month:
                _disturb(hosts, month)
            results.append(_work(kv, hosts, -(-jobs // months)))
            report(month + 1, results[-1])
        _check(kv, hosts)
    return results


def _disturb(hosts: list[Host], month: int) -> None:
    """Deploy the application on all hosts, or deploy it on the first host and kill one of the others, alternately."""
    for host in hosts[: 1 if month % 2 else None]:
        host.deploy()
    if month % 2:
        victim = hosts[1 + month // 2 % 2]
        victim.kill()
        victim.start()
        victim.wait_until_ready()


def _steps(kv: raftkv.Client) -> dict[str, int]:
    return {item.name: int(item.text) for item in kv.range(prefix="chains/")}


def _work(kv: raftkv.Client, hosts: list[Host], jobs: int) -> Month:
    """Wait until `jobs` more jobs are done."""
    began = advanced_at = shown_at = time.monotonic()
    first = done = sum(_steps(kv).values())
    while done < first + jobs:
        time.sleep(POLL_S)
        assert all(host.process.poll() is None for host in hosts), "an application has ended"
        before, done = done, sum(_steps(kv).values())
        advanced_at = time.monotonic() if done > before else advanced_at
        assert time.monotonic() < advanced_at + PROGRAM_S, "no job is done any more"
        if advanced_at > shown_at + PROGRESS_S:
            print(f"  {done - first:,} of this month's {jobs:,} jobs", file=sys.stderr, flush=True)  # noqa: T201
            shown_at = advanced_at
    host = hosts[0]
    sizes = (
        memory_bytes(member_process_in(host.home).pid)[0],
        memory_bytes(host.process.pid)[0],
        allocated_bytes(host.home),
    )
    return Month(round((done - first) / (time.monotonic() - began)), *(round(size / MIB) for size in sizes))


def _check(kv: raftkv.Client, hosts: list[Host]) -> None:
    before = _steps(kv)
    wait_for(lambda: sum(step > before.get(name, 0) for name, step in _steps(kv).items()) == CHAINS, "every chain")
    wait_for(lambda: "ticks/last" in kv and "locked" in kv, "a run of the schedule, and a write under the lock")
    for host in hosts:
        host.process.send_signal(signal.SIGSTOP)  # The members keep running, without the work of the applications.
    wait_for(lambda: not kv.count(prefix="sessions/"), "the expiry of all keys with a TTL")

    counters = [*kv.range(prefix="chains/"), kv.require("locked")]
    assert [item for item in counters if item.version != int(item.text)] == [], "a write was lost or repeated"
    first, last = kv.require("ticks/first"), kv.require("ticks/last")
    assert last.version == int(last.text) - int(first.text) + 1, "a run of the schedule was lost or repeated"
    assert (kv.queue("jobs").count(), kv.queue("jobs").failed()) == (CHAINS, {})
    assert kv.count(prefix="") <= 6 * CHAINS, "keys were left behind"
    assert kv.maintenance.alarms() == ()
