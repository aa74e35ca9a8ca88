"""A handler that blocks does not stop the event loop of an asyncio client."""

import asyncio
import logging

import pytest

from raftkv.client.threads import own_thread
from tests.hanging import full_pipe


@pytest.fixture
def log(monkeypatch):
    log = logging.getLogger("raftkv.client")
    monkeypatch.setattr(log, "propagate", False)
    monkeypatch.setattr(log, "handlers", [])
    return log


async def test_a_blocked_handler_costs_only_records_and_later_gets_their_number(log, monkeypatch):
    monkeypatch.setattr(own_thread, "RECORDS_MAX", 3)
    with full_pipe() as (reader, writer):
        log.handlers[:] = [handler := logging.StreamHandler(writer)]
        for _ in range(10):
            log.warning("lost")

        lines = enumerate(filter(str.strip, reader))
        count, report = next((number, line) for number, line in lines if line != "lost\n")
        handler.flush()

    assert report == f"dropped {10 - count} log records, because a handler was blocked\n"


async def test_a_custom_handler_still_runs_in_the_task_that_logs(log):
    tasks = []

    class Custom(logging.StreamHandler):
        def emit(self, record):
            tasks.append(asyncio.current_task())

    log.handlers[:] = [Custom()]
    log.warning("lost")

    assert tasks == [asyncio.current_task()]
