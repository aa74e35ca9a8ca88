"""Access to the tie-breaker, a small record outside the cluster. `raftkv.raft.tie_breaker` has the rules for its use.

A record is identified by an address and a random ID, both in the member table. The record acts like a voter, so only a
MEMBERSHIP entry can change its address or ID. A node does not use the tie-breaker while its log has such an entry that
might be uncommitted. The two halves of a partitioned cluster therefore never use different records.

A leader sets up a new record in this order:

1. It chooses a random ID and calls `create`. The record contains its term and no voters, and no member uses it yet.
2. It proposes a log entry with the address and the ID. If the outcome of either step is unknown, it starts again with
   another ID. An unused record causes no harm.

A lost record is never created again, because it might have contained a later term.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Iterable
from typing import Protocol

from raftkv.errors import Unavailable
from raftkv.node.events import Failed, TieBreakerRead
from raftkv.node.inbox import Inbox
from raftkv.node.write_probe import WriteProbe
from raftkv.raft import Raft
from raftkv.raft.tie_breaker import TieBreak, TieBreakerRecord
from raftkv.raft.trace import Obstacle, TieBreakAnswered, TieRemains, TraceEvent

__all__ = ["TieBreaker", "TieBreakerPort", "TieBreakerRecord"]

log = logging.getLogger("raftkv.node")

READS_PER_INTERVAL = 10
"""While the tie-breaker's record cannot be read, a node retries this many times in each interval of `read_s`."""
WRITES_FAILED_MAX = 8
"""While the record can be read but not written, the pause between two attempts doubles with each failure. After this
many failures, it is as long as the pause between two failed reads.
"""


class TieBreakerPort(Protocol):
    """One tie-breaker record. The implementation stores the cluster ID and the random ID in it, and checks both on
    reads.

    All operations must be linearizable, and changes must be durable when `swap` or `create` returns. The caller makes
    one call at a time, and cancels a slow one; a cancelled `swap` might still take effect. A call should try all
    addresses of the record within a fraction of a second, because a cluster without a leader waits for it.
    """

    async def read(self) -> TieBreakerRecord:
        """Return the content.

        Raises:
            Unavailable: the record cannot be reached, does not exist, cannot be decoded, or has other IDs. A missing
                record is never treated as an empty one.
        """
        ...

    async def swap(self, expected: TieBreakerRecord, new: TieBreakerRecord) -> bool:
        """Replace the content `expected` by `new`. Returns False if the record has another content.

        Raises:
            Unavailable: the change was not confirmed. `outcome` is NOT_APPLIED or UNKNOWN.
        """
        ...

    async def check_writable(self) -> None:
        """Raise Unavailable if a write would fail. It changes nothing, and can run beside another call without delaying it."""
        ...

    async def create(self, first: TieBreakerRecord) -> None:
        """Create the record. The record must not exist yet, because its random ID is new.

        Raises:
            Unavailable: it is unknown whether the record was created.
        """
        ...

    async def close(self) -> None:
        """Close connections. The caller waits for the current request before it calls `close`."""
        ...


class TieBreaker:
    """Sends the core's requests to the tie-breaker's record, one at a time, and reads the record regularly.

    Args:
        port: returns the interface to the record that the applied member table names, or None if the table names none.
        call_s: timeout of one request to the record.
        read_s: interval at which the record is read.
    """

    def __init__(
        self, raft: Raft, inbox: Inbox, port: Callable[[], TieBreakerPort | None], *, call_s: float, read_s: float
    ) -> None:
        self._raft = raft
        self._inbox = inbox
        self._port = port
        self._call_s = call_s
        self._read_s = read_s
        self._loop = asyncio.get_running_loop()
        self._next: TieBreak | None = None
        """The latest request to the tie-breaker that still waits, because another request is in progress."""
        self._call: asyncio.Task[TieBreakerRecord | None] | None = None
        self._is_writing = False
        self._timer: asyncio.TimerHandle | None = None
        self._obstacle: Obstacle | None = None
        self._writes_failed = 0
        self._refused: tuple[TieBreakerRecord, str] | None = None
        """The content that many writes have failed to replace, and the reason. A probe cannot detect every cause."""
        self._probed_port: TieBreakerPort | None = None
        self._probe: WriteProbe | None = None
        self.content: TieBreakerRecord | None = None
        """The record's content at the last read; None if it cannot be read, or there is no record."""
        self.read_at = 0.0
        """Time at which the tie-breaker's record could last be read, in seconds since 1970; 0 if it was never read."""
        self.trouble = ""
        """Why the tie-breaker's record cannot be read; empty if it can."""

    @property
    def write_trouble(self) -> str:
        """Why the record cannot be written, although it can be read; otherwise empty."""
        if self.content is None or self._probe is None:
            return ""
        if self._refused is not None and self._refused[0] == self.content:
            return self._refused[1]
        return self._probe.trouble

    @property
    def probed_at(self) -> float:
        """See `WriteProbe`."""
        return 0.0 if self._probe is None else self._probe.probed_at

    def explain(self, trace: Iterable[TraceEvent]) -> None:
        """Log a won tie-break, or the reason why a tie cannot be broken. A repeated reason is logged only once."""
        for event in trace:
            match event:
                case TieBreakAnswered(term, half) if event.is_won:
                    log.warning("%d of %d voters continue alone, at term %d", len(half), 2 * len(half), term)
                    self._obstacle = None
                case TieRemains(Obstacle.UNREADABLE) if not self.trouble:
                    pass  # There is no tie-breaker, or its record is being read for the first time.
                case TieRemains(obstacle) if obstacle is not self._obstacle:
                    log.warning("half of the voters cannot continue alone: %s", obstacle.value)
                    self._obstacle = obstacle

    def ask(self, request: TieBreak) -> None:
        """Send a request as soon as no other one is in progress. It replaces a request that still waits."""
        self._next = request
        self.poll()

    def poll(self) -> None:
        """Read the record now, or send the waiting request, unless a write is in progress. The node calls this when it
        starts, and when the member table might name another record.
        """
        if not self._is_writing:
            self._begin()

    def stop(self) -> None:
        self._next = None
        self._cancel()
        self._switch_probe(None)

    def _switch_probe(self, port: TieBreakerPort | None) -> None:
        """Discard the results for the previous record."""
        if self._probe is not None:
            self._probe.stop()
        self._probed_port = port
        self._probe = self._refused = None
        if port is not None:
            self._probe = WriteProbe(port.check_writable, self._fail, call_s=self._call_s, read_s=self._read_s)

    def _fail(self, error: BaseException) -> None:
        self._inbox.deliver(Failed(error))

    def _cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        if self._call is not None:
            self._call.cancel()
        self._timer = self._call = None

    def _begin(self) -> None:
        self._cancel()
        request, self._next = self._next, None
        self._is_writing = request is not None
        self._call = self._loop.create_task(self._execute(request), name="raftkv-tie-breaker-call")
        self._call.add_done_callback(self._ended)

    def _ended(self, call: asyncio.Task[TieBreakerRecord | None]) -> None:
        if call is not self._call or call.cancelled():
            return  # A later request to the tie-breaker has replaced this one, so the result is ignored.
        if (error := call.exception()) is not None:
            self._fail(error)
            return
        had_content, self.content = self.content is not None, call.result()
        if self._is_writing or had_content or self.content is not None:
            self._inbox.deliver(TieBreakerRead(self.content))
        self._call, self._is_writing = None, False
        if self._next is not None:
            self._begin()
        elif self.content is not None or self.trouble:
            delay_s = self._read_s / READS_PER_INTERVAL if self.trouble else self._read_s
            self._timer = self._loop.call_later(delay_s, self.poll)

    async def _execute(self, request: TieBreak | None) -> TieBreakerRecord | None:
        """Send a request, and return the record's new content; None if it is unknown."""
        port = self._port()
        if port is not self._probed_port:
            self._switch_probe(port)
        if port is None:
            self.trouble = ""
            return None
        if request is None or not self._is_current(request):
            return await self._read(port)
        failure = "the write was refused, although the record has not changed"
        try:
            async with asyncio.timeout(self._call_s):
                if await port.swap(request.expected, request.new):
                    self._writes_failed = 0
                    return self._seen(request.new)
        except (Unavailable, TimeoutError) as error:
            failure = str(error) or "no answer in time"
            if not self._writes_failed:
                log.info("the outcome of a request to the tie-breaker record is unknown: %s", failure)
        content = await self._read(port)
        if content == request.expected:
            await self._back_off(request.expected, failure)
        elif content is not None:
            self._writes_failed = 0
        return content

    async def _back_off(self, content: TieBreakerRecord, failure: str) -> None:
        """Pause after repeated writes without effect, because the core asks again as soon as it has the content."""
        self._writes_failed += 1
        if self._writes_failed == WRITES_FAILED_MAX:
            log.warning("the tie-breaker record can be read, but not written: %s", failure)
        if self._writes_failed >= WRITES_FAILED_MAX:
            self._refused = (content, failure)
        if self._writes_failed > 1:
            halvings = max(0, WRITES_FAILED_MAX - self._writes_failed)
            await asyncio.sleep(self._read_s / READS_PER_INTERVAL / 2**halvings)

    async def _read(self, port: TieBreakerPort) -> TieBreakerRecord | None:
        try:
            async with asyncio.timeout(self._call_s):
                return self._seen(await port.read())
        except (Unavailable, TimeoutError) as error:
            if not self.trouble:
                log.warning("the tie-breaker record cannot be read: %s", str(error) or "no answer in time")
            self.trouble = str(error) or "no answer in time"
            return None

    def _is_current(self, request: TieBreak) -> bool:
        """Whether the request belongs to the current term, and the latest membership change is applied. Otherwise, this
        node might use an old record.
        """
        raft = self._raft
        return request.new.term == raft.term and raft.applied_index >= raft.membership_index

    def _seen(self, content: TieBreakerRecord) -> TieBreakerRecord:
        if self.trouble:
            log.info("the tie-breaker record can be read again")
        self.trouble, self.read_at = "", time.time()
        if self._probe is not None:
            self._probe.begin()
        return content
