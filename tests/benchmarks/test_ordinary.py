"""The cost of a single call in an idle cluster of three, and a short run of the steady load of `benchmarks.ordinary`."""

from contextlib import closing

import pytest

from benchmarks.harness.measure import endpoints_leader_first
from benchmarks.ordinary import costs, steady
from raftkv.lab.cluster import LocalCluster
from raftkv.net.blocking_channel import Channel
from raftkv.pb import paths, rpc_pb2
from tests.rigs.costs import counting
from tests.support import WAIT_S

pytestmark = pytest.mark.long

CALLS = 300


@pytest.fixture(scope="module")
def cluster():
    """Periodic heartbeats are rare here, so that they add little to the counts."""
    flags = ["--heartbeat-interval", "500", "--election-timeout", "5000"]
    with LocalCluster.temporary(command=costs.COUNTED, flags=flags, proxy=False) as started:
        started.up()
        yield started


@pytest.mark.parametrize(
    ("path", "member", "entries", "messages_max"),
    [(paths.RANGE, 0, 0, 2), (paths.RANGE, 1, 0, 2), (paths.PUT, 0, 1, 6), (paths.PUT, 1, 1, 7)],
    ids=["get at the leader", "get at a follower", "put at the leader", "put at a follower"],
)
def test_requests_log_entries_and_messages_of_a_lone_call(cluster, path, member, entries, messages_max):
    only_a_key = rpc_pb2.RangeRequest(key=b"key").SerializeToString()
    endpoint = endpoints_leader_first(cluster)[member]

    with closing(Channel(endpoint, None, timeout_s=WAIT_S)) as channel, counting(cluster) as spent:
        for _ in range(CALLS):
            channel.ask(path, only_a_key, timeout_s=WAIT_S)

    assert (spent.requests // CALLS, spent.entries // CALLS) == (1, entries)
    assert 2 <= spent.messages.total() // CALLS <= messages_max


def test_the_steady_load_gets_a_response_to_each_request(cluster):
    assert steady.measure_rates(cluster, [50], 1.0, keys=100)[50]["calls"] == 50
