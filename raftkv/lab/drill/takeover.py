"""Finds out whether the other members served during a fault that a failure test has injected.

A short outage does not prove this. On other hosts, a hang ends by itself, and a service manager restarts a killed node.
"""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass

from raftkv.diagnosis.doctor.cluster import Cluster
from raftkv.lab.linearizability.history import Operation

LOOK_BACK_S = 0.25
"""Writes in this time before the end of a fault always count, even if its injection took almost as long as the fault."""
ELECTION_TIMEOUTS = 2
"""Election timeouts within which a follower notices a silent leader, and campaigns."""


@dataclass(frozen=True, kw_only=True)
class FaultTimes:
    """Monotonic times before and after the injection of a fault, and until which it has certainly lasted."""

    began: float
    injected: float
    ended: float


def first_restart(cluster: Cluster, *, since: float) -> float:
    """Return the monotonic time of the first start of a member after `since`, or infinity. Compares no hosts' clocks."""
    offset_s = time.monotonic() - time.time()
    answers = (member.answer for member in cluster.members if member.answer is not None)
    starts = (one.asked_at + offset_s - (one.report.clock - one.report.started_at) for one in answers)
    return min((at for at in starts if at > since), default=math.inf)


def has_taken_over(operations: Sequence[Operation], fault: FaultTimes, *, election_timeout_s: float) -> bool | None:
    """Whether a write succeeded late in the fault. None if none did, but the fault was too short for an election.

    Only the second half counts, because a node answers the request for a fault before it fails.
    """
    since = min((fault.injected + fault.ended) / 2, fault.ended - LOOK_BACK_S)
    if any(one.op == "put" and one.known and since < one.returned < fault.ended for one in operations):
        return True
    return None if fault.ended - fault.injected < ELECTION_TIMEOUTS * election_timeout_s else False
