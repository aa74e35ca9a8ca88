"""A client that grants leases of both kinds during a round, and observes when they end.

They have no keys, because the checker of the history must know the cause of every revision.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

from raftkv.errors import RequestError
from raftkv.lab.cluster.access import call
from raftkv.pb import paths, rpc_pb2
from tests.lifetimes import LATE_S, POLL_INTERVAL_S, Lifetimes

TTLS_S = (2, 2, 3, 4, 5, 6, 8)
CALL_S = 1.0
BUSY_HOST_S = 1.0
"""Further time for commits that are slow, but too quick for an outage."""


@contextmanager
def watched_ttls(endpoints: Mapping[str, str], seed: str) -> Iterator[Lifetimes]:
    """The result is complete at the end of the block."""
    lifetimes, is_over, rng = Lifetimes(late_s=LATE_S + BUSY_HOST_S), threading.Event(), random.Random(seed)

    def keep_looking() -> None:
        while not is_over.wait(POLL_INTERVAL_S / 2):
            with suppress(RequestError):  # The next look that succeeds records the outage.
                _look(lifetimes, rng.sample(list(endpoints.values()), len(endpoints)), rng)

    with ThreadPoolExecutor(1) as pool:
        looking = pool.submit(keep_looking)
        try:
            yield lifetimes
        finally:
            is_over.set()
        looking.result()


def _look(lifetimes: Lifetimes, endpoints: list[str], rng: random.Random) -> None:
    sent, grant = time.monotonic(), rpc_pb2.LeaseGrantRequest(TTL=rng.choice(TTLS_S), countsStops=rng.random() < 0.7)
    lease = call(endpoints[0], paths.LEASE_GRANT, grant, tls=None, timeout_s=CALL_S)
    lifetimes.granted(lease.ID, lease.TTL, is_key=grant.countsStops, sent=sent, answered=time.monotonic())
    # All members must answer, because followers also serve while the leader applies nothing, and so ends no lease.
    for endpoint in endpoints:
        listed = call(endpoint, paths.LEASE_LEASES, rpc_pb2.LeaseLeasesRequest(), tls=None, timeout_s=CALL_S)
    found = {one.ID for one in listed.leases}
    lifetimes.looked(found, term=listed.header.raft_term, sent=sent, answered=time.monotonic())
