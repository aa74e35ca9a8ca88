"""The writes that wait to be proposed. Connections take turns, so that a flood delays other clients only briefly.

    connection 1   ████ ████ ████ ──┐
    connection 2   ██ ──────────────┼─► in turns, by size ─► as fast as `write_throttle` allows ─┬─► next proposal
    the node's own commands, a small write of a quiet connection ────────────────────────┘
    renewals ──────────────────────────────────────────────────────────────────────────────► proposals of their own

A write gets a *turn*: the turn of its connection's previous write, or the current turn, plus its size. The lowest turn
is next, so each connection gets the same number of bytes, and its writes stay in order.

A connection is *quiet* if it has no other write in progress. Renewals are those of leases.

Source: Golestani, "A self-clocked fair queueing scheme for broadband applications", 1994.
"""

from __future__ import annotations

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from typing import Any, Final

from raftkv.errors import TOO_MANY_REQUESTS, ResourceExhausted
from raftkv.node.requests.deadlines import Reply
from raftkv.pb import rpc_pb2
from raftkv.state.auth import ANONYMOUS, Caller
from raftkv.system.memory_budget import QUEUE_BYTES_MAX

CROWDED_S: Final = 0.03
"""The queue is *crowded* if it has not been empty for this time."""
QUIET_BYTES_MAX: Final = 8 << 10
QUIET_WEIGHT_MAX: Final = 16
QUIET_PER_S: Final = 200
"""Number of small writes of quiet connections that may go first per second. Further ones take their turn, or a flood
from many connections would not be paced.
"""


@dataclass(slots=True)
class Renewal:
    """Marks a submission that only renews leases, so that `early_renewals` can answer it.

    Attributes:
        leases: those that have no response yet.
        respond_early: called after each check with the responses that are certain, by lease. If no lease is left, the
            submission gets no further result.
    """

    leases: Sequence[int]
    respond_early: Callable[[Mapping[int, rpc_pb2.LeaseKeepAliveResponse]], None]


@dataclass(slots=True, eq=False)
class Submission:
    """The commands of one caller, and the future that receives the responses."""

    commands: bytes
    """The commands, serialized as one or more occurrences of field 15 of a `CommandBatch` message."""
    count: int
    future: asyncio.Future[Sequence[Any]] | Reply
    caller: Caller = ANONYMOUS
    operations: int = 0
    """If the command is a txn, the number of its operations; for other commands 0 or 1."""
    connection: str = ""
    """Name of the client's connection. Submissions without one take their turns together."""
    renewal: Renewal | None = None
    was_proposed: bool = False
    has_result: bool = False
    """Whether its proposal was applied, even after the caller had given up."""
    parts: Sequence[Submission] = ()
    """The submissions by which `cost_scheduler` has replaced this one."""
    on_applied: Callable[[Sequence[Any], Sequence[float]], None] | None = None
    """Gets the response and the CPU time of each command before the caller does, even if the caller has given up."""

    @property
    def weight(self) -> int:
        return max(self.count, self.operations)


@dataclass(slots=True)
class _Connection:
    """The number of a connection's waiting commands, and the turn of the last one."""

    count: int
    turn: int


class WriteQueue:
    """The submissions that wait to be proposed.

    Attributes:
        first: submissions that go before all others, and are not paced.
        renewals: submissions that renew leases. They are not paced either.
        bytes: total size of all submissions.
        is_crowded: whether writes wait for longer than usual, so that their order matters.
        count: number of commands that wait for their turn.
    """

    def __init__(self) -> None:
        self.first: deque[Submission] = deque()
        self.renewals: deque[Submission] = deque()
        self._turns: list[tuple[int, int, Submission]] = []
        """A heap of turn, number of arrival, and submission."""
        self._connections: dict[str, _Connection] = {}
        self._turn = self._arrivals = self.count = 0
        self._now_s = 0.0
        self.standing_s: float | None = None
        """For how long submissions have waited without a break, counted from the first tick; None before this tick."""
        self._quiet_left = 0.0
        self.bytes = 0
        self.is_crowded = False

    def __len__(self) -> int:
        return len(self.renewals) + len(self.first) + len(self._turns)

    def __iter__(self) -> Iterator[Submission]:
        yield from self.renewals
        yield from self.first
        yield from (submission for _, _, submission in sorted(self._turns))

    def tick(self, now_s: float, *, is_paced: bool) -> None:
        passed_s, self._now_s = now_s - self._now_s, now_s
        if self._turns:
            self.standing_s = 0.0 if self.standing_s is None else self.standing_s + passed_s
        self.is_crowded = is_paced or (self.standing_s or 0.0) >= CROWDED_S
        self._quiet_left = min(self._quiet_left + QUIET_PER_S * passed_s, QUIET_PER_S / 10)

    def note_crowd(self) -> None:
        """Count as crowded until the next tick, because writes wait elsewhere."""
        self.is_crowded = True

    def counts(self) -> Counter[str]:
        """Return the number of commands of each connection that wait for their turn."""
        return Counter({name: connection.count for name, connection in self._connections.items()})

    def check_room(self, submission: Submission, *, coming_bytes: int = 0) -> None:
        """Raise ResourceExhausted if the queue is full, together with the writes that still wait for their turn."""
        waiting_bytes = self.bytes + coming_bytes
        if waiting_bytes and waiting_bytes + len(submission.commands) > QUEUE_BYTES_MAX:
            raise ResourceExhausted(TOO_MANY_REQUESTS)

    def may_go_first(self, submission: Submission) -> bool:
        """Whether the submission is small, and no other one of its connection waits."""
        is_small = len(submission.commands) <= QUIET_BYTES_MAX and submission.weight <= QUIET_WEIGHT_MAX
        return self._quiet_left >= 1 and is_small and submission.connection not in self._connections

    def add_first(self, submission: Submission, *, is_quiet: bool) -> None:
        self._quiet_left -= is_quiet
        self._line_of(submission).append(submission)
        self.bytes += len(submission.commands)

    def add(self, submission: Submission) -> None:
        connection = self._connections.get(submission.connection)
        if connection is None:
            connection = self._connections[submission.connection] = _Connection(0, self._turn)
        size = len(submission.commands)
        connection.count += submission.count
        connection.turn += size
        self._arrivals += 1
        self.count += submission.count
        self.bytes += size
        heappush(self._turns, (connection.turn, self._arrivals, submission))

    def put_back(self, submissions: Sequence[Submission]) -> None:
        """Return the submissions of a proposal, which have already had their turn."""
        self._line_of(submissions[0]).extendleft(reversed(submissions))
        self.bytes += sum(len(submission.commands) for submission in submissions)

    def _line_of(self, submission: Submission) -> deque[Submission]:
        return self.first if submission.renewal is None else self.renewals

    def pop_renewal(self) -> Submission:
        submission = self.renewals.popleft()
        self.bytes -= len(submission.commands)
        return submission

    def peek(self) -> Submission | None:
        """Return the next submission that is no renewal."""
        return self.first[0] if self.first else self._turns[0][2] if self._turns else None

    def pop(self) -> None:
        """Remove the submission that `peek` returns."""
        if self.first:
            self.bytes -= len(self.first.popleft().commands)
            return
        self._turn, _, submission = heappop(self._turns)
        self.bytes -= len(submission.commands)
        self.count -= submission.count
        connection = self._connections[submission.connection]
        connection.count -= submission.count
        if not connection.count:
            del self._connections[submission.connection]
        if not self._turns:
            self.standing_s = None

    def take_all(self) -> list[Submission]:
        taken = list(self)
        while self.renewals:
            self.pop_renewal()
        while self.bytes:
            self.pop()
        return taken
