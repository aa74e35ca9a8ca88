"""A txn that only reads, and whose response is too large."""

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from tests.versions.clusters import connect

pytestmark = pytest.mark.long


def test_a_reading_txn_above_the_limit_does_not_report_a_write():
    with LocalCluster.temporary(nodes=1, proxy=False) as cluster:
        cluster.up()
        with connect(cluster) as kv:
            kv.put("large", bytes(1 << 20))

            with pytest.raises(raftkv.ResourceExhausted, match="read them in separate requests") as caught:
                kv.txn().then(*[kv.op.get("large")] * 65).commit()

    assert caught.value.outcome is raftkv.Outcome.NOT_APPLIED
