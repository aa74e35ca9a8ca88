"""Hashes of the whole state are computed one at a time, shared by equal requests, and dropped without callers."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager

import pytest

from raftkv.errors import (
    COMPACTED,
    STOPPED,
    TOO_MANY_REQUESTS,
    Compacted,
    CorruptionError,
    DeadlineExceeded,
    RequestError,
    ResourceExhausted,
    Unavailable,
)
from raftkv.node.hashes import Hashes
from raftkv.state.mvcc.hashing import StateHash
from tests.node.support import TIMEOUT_S, run_pending_callbacks
from tests.support import moved_clock


class State:
    """Whose hash is its number of writes; a hash ends when the gate is open."""

    def __init__(self) -> None:
        self.writes = 0
        self.may_proceed = threading.Event()
        self.views: list[int] = []
        """The revisions asked for, of each view that was taken."""
        self.error: RequestError | None = None
        self.damage: CorruptionError | None = None

    async def prepare(self, revision: int) -> Callable[[], StateHash]:
        self.views.append(revision)
        if self.error:
            raise self.error
        number = self.writes

        def compute() -> StateHash:
            assert self.may_proceed.wait(TIMEOUT_S)
            if self.damage:
                raise self.damage
            return StateHash(number, 0, revision)

        return compute


@asynccontextmanager
async def hashes_of(state: State) -> AsyncIterator[Hashes]:
    failures: list[BaseException] = []
    yield Hashes(state.prepare, failed=failures.append)
    state.may_proceed.set()
    await run_pending_callbacks()
    assert failures == []


def asked(hashes: Hashes, revision: int = 0, *, timeout_s: float = TIMEOUT_S) -> asyncio.Task[StateHash]:
    return asyncio.create_task(hashes.at(revision, timeout_s=timeout_s))


async def test_requests_during_a_computation_share_the_next_hash() -> None:
    state = State()
    async with hashes_of(state) as hashes:
        first = asked(hashes)
        await run_pending_callbacks()
        state.writes += 1
        others = [asked(hashes) for _ in range(1000)]
        await run_pending_callbacks()
        state.may_proceed.set()

        assert (await first).hash == 0
        assert {(await other).hash for other in others} == {1}, "they must see what was written before they asked"
        assert len(state.views) == 2


async def test_only_one_hash_is_computed_at_a_time() -> None:
    state = State()
    async with hashes_of(state) as hashes:
        callers = [asked(hashes, revision) for revision in range(1, 100)]
        await run_pending_callbacks()
        assert state.views == [1]
        state.may_proceed.set()

        assert [(await caller).revision for caller in callers] == list(range(1, 100))


async def test_a_hash_that_cannot_start_in_time_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    pass_time, state = moved_clock(monkeypatch), State()
    async with hashes_of(state) as hashes:
        first, second = asked(hashes), asked(hashes, 7)
        await run_pending_callbacks()
        pass_time(TIMEOUT_S)
        with pytest.raises(DeadlineExceeded):
            await second
        state.may_proceed.set()

        assert (await first).hash == 0, "what has begun is waited for"
        await run_pending_callbacks()
        assert state.views == [0]


@pytest.mark.parametrize("error", [Compacted(COMPACTED), ResourceExhausted(TOO_MANY_REQUESTS)])
async def test_a_refused_revision_fails_only_its_own_callers(error: RequestError) -> None:
    state = State()
    async with hashes_of(state) as hashes:
        state.error = error
        callers = [asked(hashes, 1) for _ in range(3)]
        for caller in callers:
            with pytest.raises(type(error)):
                await caller
        state.error = None
        state.may_proceed.set()

        assert (await hashes.at(2, timeout_s=TIMEOUT_S)).revision == 2


async def test_a_damaged_value_fails_one_hash_only() -> None:
    state = State()
    state.may_proceed.set()
    async with hashes_of(state) as hashes:
        state.damage = CorruptionError("a value is damaged")
        with pytest.raises(CorruptionError):
            await hashes.at(0, timeout_s=TIMEOUT_S)
        state.damage = None

        assert (await hashes.at(0, timeout_s=TIMEOUT_S)).hash == 0


async def test_waiting_hashes_fail_when_the_node_stops() -> None:
    state = State()
    async with hashes_of(state) as hashes:
        first, second = asked(hashes, 1), asked(hashes, 2)
        await run_pending_callbacks()

        hashes.fail_all(STOPPED)

        with pytest.raises(Unavailable):
            await second
        state.may_proceed.set()
        assert (await first).revision == 1
