"""`benchmarks.work` counts the function calls of a node, by package."""

import sys
from collections import Counter

from benchmarks.work.profiled_node import COUNTERS, PASS, SEND, TICKS, counters_of, profiler
from raftkv.node.node import Node
from raftkv.node.ticker import Ticker
from raftkv.raft.quorum import has_quorum
from raftkv.transport.transport import PeerTransport
from tests.node.support import new_raft


def counted(directory, work):
    """Return the counts outside of ticks and inside them, as another process reads them."""
    before, count = sys.getprofile(), profiler(counters_of(directory, 1))
    sys.setprofile(count)
    try:
        work()
    finally:
        sys.setprofile(before)
    values = list(counters_of(directory, 1))
    return [+Counter(dict(zip(COUNTERS, values[first:], strict=False))) for first in (0, len(COUNTERS))]


async def test_calls_count_for_their_package_and_apart_during_a_tick(tmp_path):
    membership = new_raft(voters=(1, 2, 3)).membership
    ticker = Ticker(1.0, lambda: None)

    requests, ticks = counted(tmp_path, lambda: (ticker.take(), has_quorum(membership, {1, 2})))

    assert requests["raft"] >= 1
    assert (requests["node"], ticks["node"], ticks["raft"]) == (0, 1, 0)


def test_the_functions_that_the_profiler_knows_by_name_exist():
    functions = [one for owner in (Node, Ticker, PeerTransport) for one in vars(owner).values()]

    assert {*TICKS, PASS, SEND} <= {getattr(one, "__qualname__", "") for one in functions}
