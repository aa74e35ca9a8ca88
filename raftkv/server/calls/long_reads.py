"""Limits the number of long operations that run at the same time. The others wait in the order of their arrival.

Reads and writes share the state machine's thread. If a thousand long reads ran at once, all would finish too late, and
would delay every write. Running a few at a time lets as many as possible finish in time. An operation that has waited
for half of its timeout is refused, because under overload every operation would otherwise start too late to finish. Even
if the memory budget is huge, no operation starts while the responses that clients have not read exceed `UNREAD_BYTES_MAX`.

The *first scan* of a range with many deleted keys records them, so that later reads skip them
(`raftkv.state.mvcc.sparse_ranges`). Reads that share this scan all end soon after it, so waiting for a slot would only
get them refused. They take turns step by step instead.

A client that reads one large page after another can keep a whole processor busy. While other clients write,
`let_writes_pass` pauses after each page, so that the reader gets about half of the time.

Not implemented: fairness between clients. A client that does not read its response delays the long operations of all
other clients, until the server ends its call (`listeners/grpc_call.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from raftkv.errors import TOO_MANY_REQUESTS, ResourceExhausted
from raftkv.node import Node
from raftkv.system.memory_budget import MemoryBudget, Use

READS_AT_ONCE: Final = 4
"""Maximum number of simultaneous long operations. A write can have to wait for one step of each of them."""
SCAN_STEPS_AT_ONCE: Final = 2
"""The same for steps of first scans. The second one keeps the state machine's thread busy."""
UNREAD_BYTES_MAX: Final = 512 << 20
"""Without a memory limit, the budget is nearly all memory of the host, which other programs might need."""
POLL_INTERVAL_S: Final = 0.02
PAGE_BYTES: Final = 64 << 10
"""After a read of at least this size, the node pauses the reader if writes are waiting (`let_writes_pass`)."""
PAUSE_S_MAX: Final = 0.05


async def let_writes_pass(node: Node, read_s: float) -> None:
    """If clients are waiting for writes, wait for `read_s`, the duration of the last large read."""
    if node.proposals_pending:
        await asyncio.sleep(min(read_s, PAUSE_S_MAX))


class LongReadLimit:
    """Lets a few long operations run at a time. Use it only on the event loop.

    Args:
        memory: the budget from which the operations take their memory; by default unlimited.
        at_once: maximum number of simultaneous operations.
    """

    def __init__(self, memory: MemoryBudget | None = None, *, at_once: int = READS_AT_ONCE) -> None:
        self.memory = memory or MemoryBudget()
        self._slots = asyncio.Semaphore(at_once)
        self._scan_steps = asyncio.Semaphore(SCAN_STEPS_AT_ONCE)

    def slot(self, timeout_s: float) -> Slot:
        """Return a context manager for one long operation. The timeout includes the wait for its start."""
        return Slot(self._slots, self._scan_steps, self.memory, timeout_s)


class Slot:
    """A slot for one long operation. `acquire` waits for a free slot, and the end of the `with` block releases it."""

    def __init__(
        self,
        free_slots: asyncio.Semaphore,
        scan_steps: asyncio.Semaphore,
        memory: MemoryBudget,
        timeout_s: float,
    ) -> None:
        self._slots = free_slots
        self._scan_steps = scan_steps
        self._memory = memory
        self._now = asyncio.get_running_loop().time
        self._deadline = self._now() + timeout_s
        self._is_acquired = False

    def __enter__(self) -> Slot:
        return self

    def __exit__(self, *_: object) -> None:
        if self._is_acquired:
            self._slots.release()

    @property
    def left_s(self) -> float:
        """Remaining time in seconds."""
        return max(0.0, self._deadline - self._now())

    async def acquire(self) -> None:
        """Wait until the operation may start.

        Raises:
            ResourceExhausted: the operation could not start in time.
        """
        if self._is_acquired:
            return
        try:
            async with asyncio.timeout(self.left_s / 2):
                await self._slots.acquire()
                self._is_acquired = True
                while self._memory.used[Use.RESPONSES] > UNREAD_BYTES_MAX:  # noqa: ASYNC110 - the readers of responses do not notify this object
                    await asyncio.sleep(POLL_INTERVAL_S)
        except TimeoutError:
            raise ResourceExhausted(TOO_MANY_REQUESTS) from None

    @asynccontextmanager
    async def scan_step(self) -> AsyncIterator[None]:
        """Wait for a turn to run one step of a first scan, which needs no `acquire`.

        Raises:
            ResourceExhausted: the whole timeout has passed.
        """
        try:
            async with asyncio.timeout(self.left_s):
                await self._scan_steps.acquire()
        except TimeoutError:
            raise ResourceExhausted(TOO_MANY_REQUESTS) from None
        try:
            yield
        finally:
            self._scan_steps.release()
