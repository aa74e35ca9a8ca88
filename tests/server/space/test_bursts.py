"""With `--limit-history`, writes that outrun the compaction wait for it. Only current data fills the store.

A *side* is a server with the tokens of its users.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import raftkv
import raftkv.testing
from raftkv.pb import rpc_pb2
from tests.server.space.test_keeper import FLAGS, QUOTA
from tests.state.auth.signing_in import ServerWithUsers
from tests.support import WAIT_S, wait_for

pytestmark = pytest.mark.long

VALUE = bytes(QUOTA // 20)
PUT = {"key": b"one", "value": VALUE}
COUNT = 30


def put_in_batches(endpoint):
    with raftkv.connect(endpoint, timeout=WAIT_S) as kv:
        for _ in range(COUNT):
            kv.put("one", VALUE)


def put_as_in_etcd(endpoint):
    with closing(ServerWithUsers(endpoint)) as side:
        for _ in range(COUNT // 2):
            side.call("etcdserverpb.KV", "Put", **PUT)
            side.call("etcdserverpb.KV", "Txn", success=[rpc_pb2.RequestOp(request_put=PUT)])


@pytest.mark.parametrize(("members", "flags"), [(1, FLAGS), (1, FLAGS[:1]), (3, FLAGS)], ids=["one", "short", "three"])
def test_a_burst_of_nine_quotas_is_not_refused_at_any_member(members, flags):
    with raftkv.testing.cluster(members, flags=[*flags, "--limit-history"]) as cluster, ThreadPoolExecutor(6) as pool:
        endpoints = list(cluster.endpoints) * (3 // members)

        for writer in [pool.submit(put, one) for put in (put_in_batches, put_as_in_etcd) for one in endpoints]:
            writer.result()

        with cluster.connect(timeout=WAIT_S) as kv:
            assert (kv.require("one").version, kv.maintenance.alarms()) == (6 * COUNT, ())


def test_current_data_still_fills_the_store_and_after_its_deletion_a_burst_fits_again():
    with raftkv.testing.cluster(1, flags=[*FLAGS, "--limit-history"]) as cluster, cluster.connect(timeout=WAIT_S) as kv:
        with pytest.raises(raftkv.ResourceExhausted):
            list(map(kv.put, map(str, range(60)), [VALUE] * 60))
        wait_for(kv.maintenance.alarms, "the alarm")

        for number in range(60):
            kv.delete(str(number))
        wait_for(lambda: not kv.maintenance.alarms(), "the end of the alarm")
        put_in_batches(cluster.endpoints[0])

        assert kv.require("one").version == COUNT
