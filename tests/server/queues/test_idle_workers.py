"""Calls that wait for jobs at a node.

A worker that is woken *claims* a job by writing a key for it.
"""

import asyncio
from contextlib import asynccontextmanager

import pytest

from raftkv.errors import ResourceExhausted, Unavailable
from raftkv.pb import store_pb2
from raftkv.server.calls.responses import submit_command
from raftkv.server.queues import idle_workers
from raftkv.server.services.watch import WatchService
from raftkv.state.auth import ANONYMOUS
from raftkv.state.watch import WatchLimits
from tests.node.support import member
from tests.server.gates import anonymous_context
from tests.state.machine.support import delete, put
from tests.support import WAIT_S, eventually


class Waiting:
    def __init__(self, node, users):
        self.node = node
        self.watches = WatchService(
            node, WatchLimits(), users=lambda: users, who=lambda _: ANONYMOUS, progress_interval_s=600
        )
        self.service = idle_workers.IdleWorkers(node, self.watches, timeout_s=WAIT_S)
        self.calls = []

    async def add(self, count, **fields):
        for _ in range(count):
            name = b"%d" % len(self.calls)
            request = store_pb2.WaitForJobsRequest(prefix=b"q/", wait_ms=600_000, worker=name, **fields)
            self.calls.append(asyncio.create_task(self.service.wait(request, anonymous_context(600))))
        await eventually(lambda: self.watches.watch_count)

    async def write(self, *commands):
        for command in commands:
            await submit_command(self.node, command, anonymous_context(WAIT_S))

    def woken(self):
        return [number for number, call in enumerate(self.calls) if call.done()]


@asynccontextmanager
async def waiting_at(path):
    async with asyncio.timeout(WAIT_S), member(path) as leader:
        leader.campaign()
        await leader.leads()
        users = await leader.node.read(lambda machine: machine.records.users, timeout_s=WAIT_S)
        waiting = Waiting(leader.node, users)
        yield waiting
        waiting.watches.stop()
        await asyncio.gather(*waiting.calls, return_exceptions=True)
        await eventually(lambda: not waiting.watches.stream_count)


async def test_each_new_or_returned_job_wakes_one_worker(tmp_path, monkeypatch):
    monkeypatch.setattr(idle_workers, "CLAIM_S", 600)
    async with waiting_at(tmp_path) as waiting:
        await waiting.add(5)

        await waiting.write(put(b"q/jobs/a"), put(b"q/jobs/b"))
        await waiting.calls[3]
        await waiting.write(put(b"q/taken/a", b"4.0"), delete(b"q/taken/a"))
        await waiting.calls[2]

        assert (waiting.woken(), waiting.watches.watch_count) == ([2, 3, 4], 1)


@pytest.mark.long
async def test_the_next_worker_is_woken_if_a_woken_one_claims_nothing(tmp_path):
    async with waiting_at(tmp_path) as waiting:
        await waiting.add(2)

        await waiting.write(put(b"q/jobs/a"))

        assert [seen.free_count for seen in await asyncio.gather(*waiting.calls)] == [1, 1]


async def test_the_workers_of_a_failed_host_are_passed_over_in_a_few_rounds(tmp_path, monkeypatch):
    wake, rounds = idle_workers._QueueWaiters._wake, []

    def counted_wake(room):
        before = len(room._waiters)
        again_at = wake(room)
        rounds.append(before - len(room._waiters))
        return again_at

    monkeypatch.setattr(idle_workers._QueueWaiters, "_wake", counted_wake)
    monkeypatch.setattr(idle_workers, "CLAIM_S", 0.01)
    async with waiting_at(tmp_path) as waiting:
        await waiting.add(63)

        await waiting.write(put(b"q/jobs/a"))
        await waiting.calls[0]

        assert list(filter(None, rounds)) == [1, 2, 4, 8, 16, 32]


@pytest.mark.long
async def test_a_delayed_job_wakes_one_worker_by_the_clock_of_this_worker(tmp_path, monkeypatch):
    monkeypatch.setattr(idle_workers, "CLAIM_S", 600)
    async with waiting_at(tmp_path) as waiting:
        await waiting.add(2, now_ns=2**62)

        await waiting.write(put(b"q/jobs.due/%016x/a" % (2**62 + 10**8)))

        assert ((await waiting.calls[1]).due_ns, waiting.woken()) == (2**62 + 10**8, [1])


async def test_a_waiter_beyond_the_limit_is_refused(tmp_path, monkeypatch):
    monkeypatch.setattr(idle_workers, "WAITERS_MAX", 2)
    async with waiting_at(tmp_path) as waiting:
        await waiting.add(3)

        with pytest.raises(ResourceExhausted, match="too many idle workers: this member has 2"):
            await waiting.calls[2]


async def test_a_stopping_node_sends_its_waiters_away(tmp_path):
    async with waiting_at(tmp_path) as waiting:
        await waiting.add(2)

    assert [type(call.exception()) for call in waiting.calls] == [Unavailable] * 2


async def test_the_watch_of_a_queue_ends_after_its_last_waiter(tmp_path, monkeypatch):
    monkeypatch.setattr(idle_workers, "LINGER_S", 0)
    async with waiting_at(tmp_path) as waiting:
        await waiting.add(1)

        waiting.calls[0].cancel()

        await eventually(lambda: not waiting.watches.stream_count)
