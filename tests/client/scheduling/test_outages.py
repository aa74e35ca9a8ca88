"""Leaders, schedules and workers wait while no server can be reached, and then continue."""

from __future__ import annotations

import contextlib
import queue
import threading
from pathlib import Path

import pytest

import raftkv
from tests.server.process import servers_in
from tests.support import PROGRAM_S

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
