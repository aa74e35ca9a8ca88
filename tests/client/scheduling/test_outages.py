"""Leaders, schedules and workers wait while no server can be reached, and then continue."""

from __future__ import annotations

import asyncio
import contextlib
import queue
import signal
import threading
from pathlib import Path

import pytest

import raftkv
import raftkv.aio
from raftkv.client.scheduling.periods import RunState
from tests.server.process import servers_in
from tests.support import PROGRAM_S, wait_for

TTL_S = 1


@pytest.mark.long
def test_shared_work_continues_after_an_outage(tmp_path: Path) -> None:
    terms: queue.Queue[int] = queue.Queue()
    runs: queue.Queue[str] = queue.Queue()
    jobs: queue.Queue[str] = queue.Queue()
    ends = threading.Event()

    with servers_in(tmp_path) as servers:
        flags = ("--listen-client-urls", f"http://127.0.0.1:{servers.ports(1)[0]}")
        node = servers.start(*flags).ready()
        with raftkv.connect(node.endpoint, timeout=0.5) as kv:

            def lead() -> None:
                with contextlib.suppress(raftkv.LeaseLost), kv.leading("leader", ttl=TTL_S) as term:
                    terms.put(term.fencing_token)
                    term.lost.wait(PROGRAM_S)
                terms.put(0)
                with kv.leading("leader", ttl=TTL_S) as term:
                    terms.put(term.fencing_token)

            def take_jobs() -> None:
                for job in kv.queue("jobs", ttl=TTL_S):
                    with job:
                        jobs.put(job.text)
                    if ends.is_set():
                        return

            threads = [threading.Thread(target=lead), threading.Thread(target=take_jobs)]
            for thread in threads:
                thread.start()
            with kv.every(1, lambda run: runs.put(run.id), name="schedule", ttl=TTL_S):
                first = terms.get(timeout=PROGRAM_S)
                runs.get(timeout=PROGRAM_S)
                node.kill()
                assert terms.get(timeout=PROGRAM_S) == 0
                while not runs.empty():
                    runs.get()
                servers.start(*flags).ready()

                assert terms.get(timeout=PROGRAM_S) > first
                assert runs.get(timeout=PROGRAM_S)
                ends.set()
                kv.queue("jobs").put("after the outage", timeout=PROGRAM_S)
                assert jobs.get(timeout=PROGRAM_S) == "after the outage"
            for thread in threads:  # The worker still needs the client to finish its job.
                thread.join(PROGRAM_S)


@pytest.mark.long
@pytest.mark.parametrize("options", [{"ttl": 600, "time_limit": 4}, {"ttl": 4}], ids=["time limit", "ttl"])
async def test_work_that_ends_during_a_long_outage_stays_finished(tmp_path: Path, options: dict[str, int]) -> None:
    """Jobs and runs, on threads and in tasks, with and without `done`. A second client waits for each of them."""
    begun: list[str] = []
    is_down, names = threading.Event(), ("thread", "thread-done", "task", "task-done")

    def on_thread(work: raftkv.Job | raftkv.Run) -> None:
        begun.append(work.id)
        is_down.wait(PROGRAM_S)
        if "done" in work.id:
            work.done(kv.op.increment("count"))

    async def in_task(work: raftkv.aio.AsyncJob | raftkv.aio.AsyncRun) -> None:
        begun.append(work.id)
        await killed.wait()
        if "done" in work.id:
            await work.done(kv.op.increment("count"))

    def serve_on_thread(name: str) -> None:
        with kv.queue(name, **options).get() as job:
            on_thread(job)

    async def serve(client: raftkv.aio.AsyncClient, name: str) -> None:
        async for job in client.queue(name, **options):
            async with job:
                await in_task(job)

    def is_finished(name: str) -> bool:
        return not patient.queue(name).count() and patient.require(f"every-{name}").json()["done"]

    async with contextlib.AsyncExitStack() as stack:
        servers, killed, workers = stack.enter_context(servers_in(tmp_path)), asyncio.Event(), []
        flags = ("--listen-client-urls", f"http://127.0.0.1:{servers.ports(1)[0]}")
        node = servers.start(*flags).ready()
        kv, patient = (stack.enter_context(raftkv.connect(node.endpoint, timeout=s)) for s in (1, PROGRAM_S))
        akv, rival = [await stack.enter_async_context(raftkv.aio.connect(node.endpoint, timeout=1)) for _ in range(2)]
        for name in names:
            patient.queue(name).put("", id=name)
            patient.put(f"every-{name}", bytes(RunState(0, 1, True, 1)))
        for name in names:
            client, job = (akv, in_task) if "task" in name else (kv, on_thread)
            client.every("10000d", job, name=f"every-{name}", **options)
            workers.append(
                asyncio.create_task(serve(akv, name) if client is akv else asyncio.to_thread(serve_on_thread, name))
            )
        await asyncio.to_thread(wait_for, lambda: len(begun) == 8, "all work")
        for name in names:
            rival.every("10000d", in_task, name=f"every-{name}", **options)
            workers.append(asyncio.create_task(serve(rival, name)))
        await asyncio.to_thread(wait_for, lambda: patient.count(prefix="every-") == 12, "the rivals")

        node.kill()
        is_down.set()
        killed.set()
        await asyncio.sleep(4.5)
        await asyncio.to_thread(servers.start(*flags).ready)

        await asyncio.to_thread(wait_for, lambda: all(map(is_finished, names)), "the end of all work")
        assert (sorted(begun), patient.require("count").text) == (sorted(set(begun)), "4")
        for worker in workers[2:]:
            worker.cancel()
        await asyncio.wait(workers)


@pytest.mark.long
@pytest.mark.parametrize("how", ["killed", "frozen"])
async def test_a_wait_that_ends_in_an_outage_does_not_report_an_empty_queue(tmp_path: Path, how: str) -> None:
    with servers_in(tmp_path) as servers:
        node = servers.start().ready()
        with raftkv.connect(node.endpoint) as kv:
            async with raftkv.aio.connect(node.endpoint) as other:
                with pytest.raises(raftkv.DeadlineExceeded, match="no job in") as empty:
                    kv.queue("mails").get(timeout=0.1)
                assert not isinstance(empty.value, raftkv.Unserved)
                await other.queue("mails").put("ann")
                if how == "frozen":
                    node.process.send_signal(signal.SIGSTOP)
                else:
                    node.kill()

                with pytest.raises(raftkv.Unserved):
                    kv.queue("mails").get(timeout=0.1)
                with pytest.raises(raftkv.Unserved):
                    await other.queue("mails").get(timeout=0.1)
                node.kill()
