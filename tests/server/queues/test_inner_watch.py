"""Watches inside a node, which use the watch service without a connection."""

import gc

from raftkv.pb import rpc_pb2
from raftkv.server.queues.inner_watch import InnerWatch
from raftkv.server.services import watch
from tests.server.gates import anonymous_context
from tests.server.queues.test_idle_workers import waiting_at
from tests.support import WAIT_S, eventually


def outbox_ids():
    gc.collect()
    return {id(one) for one in gc.get_objects() if type(one) is watch.Outbox}


async def test_a_stream_that_ends_before_it_is_woken_leaves_nothing_behind(tmp_path, monkeypatch):
    """In a storm of connections, streams end faster than they are woken."""
    monkeypatch.setattr(watch, "WAKES_PER_ITERATION", 0)
    async with waiting_at(tmp_path) as waiting:
        before = outbox_ids()

        for _ in range(20):
            async with InnerWatch(waiting.watches, anonymous_context(WAIT_S), rpc_pb2.WatchCreateRequest(key=b"k")):
                await eventually(lambda: waiting.watches.watch_count)

        assert len(outbox_ids() - before) < 5
