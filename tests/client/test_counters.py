"""Counters at a server that does not answer: callers share transactions, but each has its own timeout.

The fixture `kv` runs a test on raftkv and on etcd. `store` is a `FakeStore`, a gRPC server in this process, whose
calls wait while its event `may_proceed` is cleared.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest

import raftkv
import raftkv.aio
from raftkv import Outcome
from tests.client.fakes import FakeStore
from tests.support import WAIT_S, eventually, free_port


@pytest.fixture(autouse=True)
def _as_with_etcd(monkeypatch):
    """With raftkv, an increment is one command, and needs no transaction."""
    monkeypatch.setattr("raftkv.client.transport.engine.Engine.has_compound_commands", False)


async def connected(kv: raftkv.AsyncClient, store: FakeStore) -> None:
    """Connect first, because that may take longer than a short timeout."""
    await kv.get("warm")
    store.batches.clear()


@pytest.mark.long
async def test_an_increment_with_a_short_timeout_fails_in_time_with_an_unknown_outcome(store: FakeStore) -> None:
    """Callers with a longer timeout continue."""
    async with raftkv.aio.connect(store.address) as kv:
        await connected(kv, store)
        store.may_proceed.clear()
        patient = asyncio.create_task(kv.increment("n", timeout=WAIT_S))
        together = asyncio.create_task(kv.increment("n", timeout=0.1))
        await eventually(lambda: bool(store.batches))
        later = asyncio.create_task(kv.increment("n", timeout=0.1))

        with pytest.raises(raftkv.DeadlineExceeded) as of_together:
            await together
        with pytest.raises(raftkv.DeadlineExceeded) as of_later:
            await later
        assert (of_together.value.outcome, of_later.value.outcome) == (Outcome.UNKNOWN, Outcome.NOT_APPLIED)

        store.may_proceed.set()
        assert await patient == 1


@pytest.mark.long
async def test_simultaneous_increments_fail_with_the_same_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.client.counters.SAME_TIME_S", WAIT_S)  # However slow this host is.
    async with raftkv.aio.connect(f"127.0.0.1:{free_port()}") as kv:
        ended = await asyncio.gather(*(kv.increment("n", timeout=0.3) for _ in range(3)), return_exceptions=True)

    assert [type(error) for error in ended] == [raftkv.Unreachable] * 3


@pytest.mark.long
async def test_an_increment_with_a_long_timeout_outlives_shorter_ones(store: FakeStore) -> None:
    async with raftkv.aio.connect(store.address) as kv:
        await connected(kv, store)
        store.may_proceed.clear()
        first = asyncio.create_task(kv.increment("n", timeout=0.1))
        await eventually(lambda: bool(store.batches))
        patient = asyncio.create_task(kv.increment("n", timeout=WAIT_S))
        with pytest.raises(raftkv.DeadlineExceeded):
            await first
        await asyncio.wait([patient], timeout=0.3)

        store.may_proceed.set()
        assert await patient == 1


async def test_closing_the_client_ends_increments_with_their_outcome(store: FakeStore) -> None:
    store.may_proceed.clear()
    kv = raftkv.aio.connect(store.address)
    sent = asyncio.create_task(kv.increment("n", timeout=WAIT_S))
    await eventually(lambda: bool(store.batches))
    waiting = asyncio.create_task(kv.increment("n", timeout=WAIT_S))
    await asyncio.wait([waiting], timeout=0)

    await kv.close()

    async with asyncio.timeout(WAIT_S / 2):
        ended = await asyncio.gather(sent, waiting, return_exceptions=True)
    outcomes = [error.outcome for error in ended if isinstance(error, raftkv.Cancelled)]
    assert outcomes == [Outcome.UNKNOWN, Outcome.NOT_APPLIED]


CLOSING = """
import sys, threading, time, raftkv

kv = raftkv.connect(sys.argv[1], timeout=20)
ended = []

def count():
    try:
        kv.increment("n")
    except raftkv.Cancelled as error:
        ended.append(error)

thread = threading.Thread(target=count)
thread.start()
sys.stdin.readline()  # It was sent.
kv.close()
thread.join()
assert len(ended) == 1
"""


@pytest.mark.long
async def test_closing_the_client_ends_the_increment_of_a_thread(store: FakeStore) -> None:
    store.may_proceed.clear()
    command = [sys.executable, "-c", CLOSING, store.address]
    process = await asyncio.create_subprocess_exec(
        *command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    )
    await eventually(lambda: bool(store.batches))
    async with asyncio.timeout(WAIT_S):
        told, _ = await process.communicate(b"\n")

    assert (process.returncode, told) == (0, b"")


@pytest.mark.long
@pytest.mark.parametrize("by", [0.5, "1", None])
async def test_an_increment_must_be_a_whole_number(store: FakeStore, by: int) -> None:
    with raftkv.connect(store.address) as kv, pytest.raises(raftkv.ConfigError, match="it must be a whole number"):
        kv.increment("n", by)
    async with raftkv.aio.connect(store.address) as akv:
        with pytest.raises(raftkv.ConfigError, match="it must be a whole number"):
            await akv.increment("n", by)


@pytest.mark.long
def test_a_counter_works_again_after_its_value_was_corrected(kv: raftkv.Client) -> None:
    kv.put("pieces", "3 pieces")
    with pytest.raises(raftkv.ConfigError, match="not a whole number"):
        kv.increment("pieces")

    kv.put("pieces", 3)

    assert kv.increment("pieces") == 4
