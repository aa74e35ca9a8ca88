"""`python -m tests.nemesis.survivors`: fail a member together with name servers, logs and certificate files.

The members have host names, mutual TLS and users. Each fault leaves a quorum. So while it lasts, every client must keep
its lock, and its writes may pause only briefly. The failed member then returns without the name servers, and all
members must have every acknowledged write. Needs root and /dev/fuse.
"""

from __future__ import annotations

import itertools
import random
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass

import raftkv
from raftkv.lab.drill.measuring import longest_outage
from tests.application.context import OUTAGES, PATIENCE_S
from tests.application.history import require
from tests.nemesis.__main__ import HOME, say
from tests.nemesis.faults import Nemesis
from tests.nemesis.production import check_members, parse_rounds, report_failure
from tests.nemesis.surroundings import CERTIFICATE_FAULTS, LOG_FAULTS, NAME_FAULTS, named_endpoints, named_site
from tests.rigs.production import Site
from tests.rigs.resolver import Resolver, own_resolver
from tests.support import wait_for

FAULTS = (
    *("kill-leader", "pause-leader", "stop-leader", "cut-off-leader", "reset-leader", "leader-is-deaf"),
    *("leader-is-mute", "kill-zone", "pause-zone", "cut-off-zone", "flap"),
)
TTL_S = 10
"""A fault lasts this long, so a lock that is not renewed ends."""
PAUSE_MAX_S = 4.5
"""Less than the five seconds that one silent name server costs."""
WRITE_INTERVAL_S = 0.1
_numbers = itertools.count()


@dataclass(frozen=True)
class RoundFaults:
    """The names of a round's faults; empty: none. With `restarts`, a follower restarts after the name servers fail."""

    members: str
    names: str = ""
    logs: str = ""
    certificates: str = ""
    restarts: bool = False


def draw_fire(rng: random.Random) -> RoundFaults:
    around = [rng.choice(["", *faults]) for faults in (NAME_FAULTS, LOG_FAULTS, CERTIFICATE_FAULTS)]
    return RoundFaults(rng.choice(FAULTS), *around, restarts=rng.random() < 0.3)


class Holder:
    """A client that writes new keys under its lock's fence."""

    def __init__(self, kv: raftkv.Client, prefix: str) -> None:
        self._kv = kv
        self._prefix = prefix
        self.lock = kv.lock(f"{prefix}lock", ttl=TTL_S)
        self.revisions: dict[bytes, int] = {}
        self.acknowledged_at: list[float] = []

    def write_until(self, is_over: threading.Event) -> None:
        self.lock.acquire()
        fence, numbers = self.lock.fence, itertools.count()
        while not is_over.wait(WRITE_INTERVAL_S):
            key = f"{self._prefix}{next(numbers)}".encode()
            with suppress(*OUTAGES):  # This counts as a pause.
                result = self._kv.txn().when(fence).then(self._kv.op.put(key, "")).commit()
                require(result.succeeded, "no lock is lost", key)
                self.revisions[key] = result.revision
                self.acknowledged_at.append(time.monotonic())


@contextmanager
def _holders(site: Site, resolver: Resolver, prefix: str) -> Iterator[list[Holder]]:
    """Run two clients that begin at each member. One of them does not look for the leader.

    Clients share the answers of their process. So each has its own names, and must look up all of them in time.
    """
    is_over, holders = threading.Event(), []
    with ExitStack() as clients, ThreadPoolExecutor(2 * len(site.endpoints)) as pool:
        for first, prefer_leader in itertools.product(range(len(site.endpoints)), (True, False)):
            endpoints = named_endpoints(site, resolver, f"-{next(_numbers)}")
            in_turn = [*endpoints[first:], *endpoints[:first]]
            kv = raftkv.connect(in_turn, prefer_leader=prefer_leader, timeout=TTL_S, **site.files("shop"))
            holders.append(Holder(clients.enter_context(kv), f"{prefix}{len(holders)}/"))
        writers = [pool.submit(holder.write_until, is_over) for holder in holders]
        try:
            wait_for(lambda: all(holder.revisions for holder in holders), "a write of every client")
            yield holders
        finally:
            is_over.set()
        for writer in writers:
            writer.result()


@contextmanager
def _broken_files(site: Site, fire: RoundFaults) -> Iterator[None]:
    directory, names = site.cluster.directory, site.cluster.names
    with ExitStack() as faults:
        for name in names if fire.logs else ():
            faults.enter_context(LOG_FAULTS[fire.logs](directory / "logs" / name))
        for name in (*names, "shop") if fire.certificates else ():
            faults.enter_context(CERTIFICATE_FAULTS[fire.certificates](directory / "certificates" / name))
        yield


def _revisions_at(site: Site, name: str, prefix: str) -> dict[bytes, int]:
    with raftkv.connect(site.cluster.endpoint(name), timeout=PATIENCE_S, **site.files("root")) as kv:
        return {item.key: item.create_revision for item in kv.range(prefix=prefix)}


def play(
    site: Site, resolver: Resolver, fire: RoundFaults, rng: random.Random, pause_max_s: float = PAUSE_MAX_S
) -> float:
    """Run a round, and return the longest pause of a client's writes. Raises Violation, or the error of a step."""
    cluster, nemesis = site.cluster, Nemesis(site.cluster, rng)
    prefix = f"shop/{next(_numbers)}/"
    with _holders(site, resolver, prefix) as holders, ExitStack() as healing:
        healing.callback(resolver.set, "healthy")
        if fire.names:
            NAME_FAULTS[fire.names](resolver)
        if fire.restarts:
            follower = rng.choice(sorted({*cluster.names} - {cluster.wait_for_leader()}))
            cluster.kill(follower)
            cluster.start([follower], deadline_s=PATIENCE_S)
            _revisions_at(site, follower, prefix)
        with _broken_files(site, fire):
            began = time.monotonic()
            nemesis.do(fire.members)
            time.sleep(TTL_S)
            ended = time.monotonic()
            lost_count = sum(not holder.lock.is_held for holder in holders)
        pauses_s = [longest_outage(one.acknowledged_at[:], since=began, until=ended).seconds for one in holders]
        require(not lost_count, "no lock is lost", f"{lost_count} of {len(holders)}")
        require(max(pauses_s) < pause_max_s, "writes continue", [round(one, 1) for one in pauses_s])
        check_members(nemesis)
        nemesis.repair()
        written = {pair for holder in holders for pair in holder.revisions.copy().items()}
        for name in cluster.names:
            lost = written - _revisions_at(site, name, prefix).items()
            require(not lost, "every member has the acknowledged writes", name, lost)
    return max(pauses_s)


def main() -> int:
    options = parse_rounds("survivors", __doc__)
    HOME.mkdir(parents=True, exist_ok=True)
    with own_resolver() as resolver, named_site(resolver, HOME) as site:
        for number in range(options.first, options.first + options.rounds):
            rng, began = random.Random(f"{options.seed}-{number}"), time.monotonic()
            fire = draw_fire(rng)
            say(f"{options.seed}-{number}: {fire}")
            try:
                pause_s = play(site, resolver, fire, rng)
            except Exception:
                report_failure(site, "survivors", options.seed, number)
                return 1
            say(f"  good: writes paused for up to {pause_s:.1f} s, took {time.monotonic() - began:.0f} s")
    say(f"{options.rounds} rounds have passed")
    return 0


if __name__ == "__main__":
    sys.exit(main())
