"""Bugs that new implementations of Raft tend to have, as patches for core and node. The simulator must catch each of
them.

A bug has its number from `tests/known_bugs.py`, and a patch that is active in the running process until `planted` ends.
The product contains nothing of this, so the patches change private attributes. If a patch no longer fits a changed
core, write it anew.

Some of the listed bugs cannot show in this core, because another mechanism compensates for them, so they have no patch:
7 (the next append after a refusal starts at the commit index), 18 (a lost pre-vote turns a candidate into a follower),
19 (a leader without responses steps down), 38 (the leader's own save counts everything again). Of 9, a response from an
earlier term was planted and not caught in 800 seeds; a unit test of the core covers it. A learner that never drops a
silent leader is harmless in these runs, since leaders announce when they resign; `tests/raft/test_silent_leader.py`
covers it.

`python -m tests.sim.mutants` prints which seed catches which bug, and by which property.
"""

from __future__ import annotations

from tests.sim import (
    bugs_application,
    bugs_client,
    bugs_elections,
    bugs_fitness,
    bugs_hiccups,
    bugs_history,
    bugs_jobs,
    bugs_leases,
    bugs_log,
    bugs_minority,
    bugs_nodes,
    bugs_of_ours,
    bugs_placement,
    bugs_readers,
    bugs_renewals,
    bugs_requests,
    bugs_tie_breaker,
    bugs_verdict,
)
from tests.sim.planting import BUGS, KnownBug, planted

__all__ = [
    "BUGS",
    "KnownBug",
    "bugs_application",
    "bugs_client",
    "bugs_elections",
    "bugs_fitness",
    "bugs_hiccups",
    "bugs_history",
    "bugs_jobs",
    "bugs_leases",
    "bugs_log",
    "bugs_minority",
    "bugs_nodes",
    "bugs_of_ours",
    "bugs_placement",
    "bugs_readers",
    "bugs_renewals",
    "bugs_requests",
    "bugs_tie_breaker",
    "bugs_verdict",
    "planted",
]
