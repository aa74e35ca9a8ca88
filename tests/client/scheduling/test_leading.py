"""Blocks that run while a process leads, on etcd and on raftkv."""

from __future__ import annotations

import asyncio
import threading
import uuid

import pytest

import raftkv
import raftkv.aio
from tests.support import WAIT_S

pytestmark = [pytest.mark.long, pytest.mark.usefixtures("patient_leaving")]


@pytest.fixture
def name() -> str:
    return uuid.uuid4().hex


def test_the_next_leader_starts_when_the_block_ends(kv: raftkv.Client, name: str) -> None:
    tokens = []

    def lead() -> None:
        with kv.leading(name, timeout=WAIT_S) as term:
            tokens.append(term.fencing_token)
            assert kv.txn().when(term.fence).commit().succeeded

    with kv.leading(name, value="first") as term:
        follower = threading.Thread(target=lead)
        follower.start()
        leader = kv.election(name).leader()
        tokens.append(term.fencing_token)
    follower.join(WAIT_S)

    assert leader is not None
    assert leader.text == "first"
    assert len(tokens) == 2
    assert tokens == sorted(tokens)


def test_waiting_for_the_leadership_has_a_time_limit(kv: raftkv.Client, name: str) -> None:
    with kv.leading(name), raftkv.connect(kv.endpoints) as other, pytest.raises(raftkv.DeadlineExceeded):  # noqa: SIM117
        with other.leading(name, timeout=2):
            pass


def test_threads_notice_a_lost_leadership(kv: raftkv.Client, name: str) -> None:
    def lead() -> None:
        with kv.leading(name) as term:
            kv.delete(term.key)
            assert term.lost.wait(WAIT_S)

    with pytest.raises(raftkv.LeaseLost):
        lead()


async def test_a_task_is_cancelled_when_it_does_not_lead_any_more(endpoint: str, name: str) -> None:
    async with raftkv.aio.connect(endpoint) as kv:

        async def lead() -> None:
            async with kv.leading(name) as term:
                await kv.delete(term.key)
                await asyncio.sleep(WAIT_S)

        with pytest.raises(raftkv.LeaseLost, match="deleted"):
            await lead()
        async with kv.leading(name, timeout=WAIT_S) as term:  # The task can go on.
            await asyncio.sleep(0.01)
            term.require()


async def test_the_errors_of_a_leader_are_passed_on(endpoint: str, name: str) -> None:
    async def lead(kv: raftkv.AsyncClient) -> None:
        async with kv.leading(name):
            raise TimeoutError("ours")

    async with raftkv.aio.connect(endpoint) as kv:
        with pytest.raises(TimeoutError, match="ours"):
            await lead(kv)
