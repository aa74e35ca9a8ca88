"""The lease and the watch of a drill, on a real node.

A drill (`raftkv drill`) injects faults into a running cluster.
"""

import time

import pytest

import raftkv
from raftkv.lab.cluster import LocalCluster
from raftkv.lab.drill import lasting
from raftkv.lab.drill.lasting import LeaseHolder, ResumedWatch

pytestmark = pytest.mark.long


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with LocalCluster.create(tmp_path_factory.mktemp("lasting"), nodes=1, proxy=False, with_reaper=True) as node:
        node.up()
        yield node


@pytest.fixture
def kv(node):
    with raftkv.connect(node.endpoint("n1")) as kv:
        yield kv


async def silence_of(watch):
    watch.resume()
    try:
        return await watch.silence_s()
    finally:
        await watch.close()


async def test_the_watch_of_a_drill_resumes_after_a_compaction(node, kv):
    kv.put("old", "1")
    kv.compact(kv.put("old", "2").revision)

    assert await silence_of(ResumedWatch(node.endpoints.values(), "drill/", None)) < lasting.SILENCE_MAX_S


async def test_a_drill_does_not_wait_forever_for_its_watch(node, monkeypatch):
    monkeypatch.setattr(lasting, "SILENCE_MAX_S", 0.3)
    node.pause("n1")
    try:
        assert await silence_of(ResumedWatch(node.endpoints.values(), "drill/", None)) > 0.29
    finally:
        node.resume("n1")


@pytest.mark.parametrize("is_key_gone", [False, True])
async def test_a_drill_notices_whether_its_lease_has_survived(node, kv, is_key_gone):
    holder = LeaseHolder(node.endpoints.values(), "drill/", None)
    await holder.start()
    if is_key_gone:
        kv.delete("drill/lease")

    has_survived = await holder.has_survived(time.monotonic())
    await holder.close()

    assert (has_survived, kv.get("drill/lease")) == (not is_key_gone, None)
