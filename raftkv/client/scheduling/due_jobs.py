"""Moves delayed jobs to the waiting ones when they are due. Any worker may do so: a move fails if its job has changed.

If more than a page of jobs is due, one client should move them, because all would choose the same ones. Each client
remembers the job that it expects to be first. If it finds another one, a rival is at work, and the client pauses unless
no job is free. So the client that has moved the last page goes on, and the others take over when it stops.

A *rival* is another client that moves jobs. `job_store.py` defines a job's KEY, and `DUE_PAGE`, the number of jobs in a
page.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from typing import Final

from raftkv.client.operation import TXN, Operation
from raftkv.client.scheduling.claims import QueueRequests
from raftkv.client.scheduling.job_store import DUE_PAGE, ranges_in
from raftkv.client.values import KeyValue
from raftkv.errors import InvalidArgument, RequestError, ResourceExhausted

PROMOTE_S: Final = 1.0
"""While it has other jobs to do, a client begins to move jobs at most this often."""
RIVAL_S: Final = 3.0
"""Interval at which a client with other jobs to do checks that its rival still moves jobs."""
LARGE_PAGE: Final = 8 * DUE_PAGE
"""One client must move jobs faster than all others do them."""
LARGE_PAGES: Final = 4
"""A client moves at most this many large pages for each job that it takes."""
TOGETHER_BYTES: Final = 256 << 10
"""Maximum size of a transaction that moves several jobs."""

_Found = tuple[int, bytes, KeyValue | None]


class DueJobs:
    """One client's part in moving the due jobs of a queue.

    Attributes:
        pauses_until: time before which the client moves jobs only if none is free.
    """

    def __init__(self, requests: QueueRequests) -> None:
        self.pauses_until = 0.0
        self._first: bytes | None = None
        """The KEY of the first due job, unless a rival has moved it; None if it is unknown."""
        self._going_on: asyncio.Task[None] | None = None
        self._requests = requests
        self._store = requests.store

    def expect_rival(self) -> None:
        """Record that another client has probably begun to move jobs."""
        self._first = b""

    async def move(self, due: Sequence[tuple[int, bytes]], *, has_free_jobs: bool) -> bool:
        """Move the due jobs of a `Page`, and begin to move further ones. Returns False if some of `due` might be left."""
        is_full = len(due) > DUE_PAGE
        if is_full and has_free_jobs and (time.monotonic() < self.pauses_until or self._notice_rival(due)):
            return False
        sizes = await self._move_page(due, DUE_PAGE)
        if is_full and _are_small(sizes) and (self._going_on is None or self._going_on.done()):
            self.pauses_until = time.monotonic() + RIVAL_S
            self._going_on = self._requests.engine_provider.current_engine().spawn(self._go_on())
        return len(sizes) == len(due)

    async def _go_on(self) -> None:
        """Move large pages, while the client does its jobs."""
        with suppress(RequestError):  # The next call of `move` reports it.
            for _ in range(LARGE_PAGES):
                self.pauses_until = time.monotonic() + RIVAL_S
                (found,) = ranges_in(
                    await self._requests.transact(self._store.read_due(time.time_ns(), LARGE_PAGE + 1))
                )
                due, count = [self._store.parse_due(one.key) for one in found.items], _safe_count(found.items)
                if len(due) > DUE_PAGE and self._notice_rival(due):
                    return
                if not _are_small(await self._move_page(due, count)) or len(due) <= count:
                    return

    def _notice_rival(self, due: Sequence[tuple[int, bytes]]) -> bool:
        if has_rival := self._first not in (None, due[0][1]):
            self._expect(due[0][1], RIVAL_S)
        return has_rival

    def _expect(self, first: bytes | None, pause_s: float) -> None:
        self._first, self.pauses_until = first, time.monotonic() + pause_s

    async def _move_page(self, due: Sequence[tuple[int, bytes]], count: int) -> list[int]:
        groups = (due[first : first + DUE_PAGE] for first in range(0, min(count, len(due)), DUE_PAGE))
        sizes = await _joined(map(self._move_group, groups))
        if len(due) <= count:
            self._expect(None, PROMOTE_S)
        elif sizes:
            self._expect(due[count][1], 0.0)
        else:
            self._expect(due[0][1], RIVAL_S)
        return sizes

    async def _move_group(self, due: Sequence[tuple[int, bytes]]) -> list[int]:
        """Return the size of each job that this call has moved."""
        try:
            found = ranges_in(await self._requests.transact(self._store.read_delayed(key for _, key in due)))
            jobs = [(due_ns, key, one.first) for (due_ns, key), one in zip(due, found, strict=True)]
            if sum(_sizes(jobs)) <= TOGETHER_BYTES:
                return await self._move_together(jobs)
            return await _joined(self._move_together([job]) for job in jobs)
        except (InvalidArgument, ResourceExhausted):  # The server might have low limits for a transaction.
            if len(due) == 1:
                raise
            return await _joined(self._move_group([one]) for one in due)

    async def _move_together(self, jobs: Sequence[_Found]) -> list[int]:
        request = self._store.promote(jobs)
        request.usesReserve = True  # A full store accepts it, too.
        data = request.SerializeToString()
        is_moved = await self._requests.send(lambda: Operation(TXN, data, lambda response: response.succeeded))
        return _sizes(jobs) if is_moved else []


def _safe_count(due: Sequence[KeyValue]) -> int:
    """Return how many of these jobs to read at once: a page, or as many pages as are known to be small.

    Many large jobs would fill a narrow link, so that no read ends in time.
    """
    for position, one in enumerate(due[:LARGE_PAGE]):
        if not (one.value.isdigit() and _are_small([int(one.value)])):
            return max(1, position // DUE_PAGE) * DUE_PAGE
    return LARGE_PAGE


def _are_small(sizes: list[int]) -> bool:
    """Return whether any job was moved, and a large page of such jobs would need little memory."""
    return bool(sizes) and DUE_PAGE * max(sizes) <= TOGETHER_BYTES


def _sizes(jobs: Iterable[_Found]) -> list[int]:
    return [len(delayed.value) for _, _, delayed in jobs if delayed is not None]


async def _joined(moves: Iterable[Awaitable[list[int]]]) -> list[int]:
    return [size for sizes in await asyncio.gather(*moves) for size in sizes]
