"""Proposes the commands of this node's clients in batches. Each command is applied at most once.

    submit ──► queue ──► batch (origin, incarnation, sequence) ──► Raft ──► applied ──► responses
                             ▲                                      │
                             └── proposed again: new leader, rejected, or lost on the way

A batch contains the commands that were queued while earlier batches were in progress, and need not be full.

The state machine applies each (origin, incarnation, sequence) only once, so a batch may be proposed again to the next
leader, and no request fails because of an election. The origin is this node's ID, and the incarnation counts its
starts. A node that is restored from an older copy of its data uses an incarnation a second time. Sequence numbers
therefore begin at the start time in microseconds, so that new batches are not mistaken for those of the earlier run.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import groupby
from typing import Any

from raftkv.errors import LEADER_CHANGED, TOO_MANY_REQUESTS, Outcome, ResourceExhausted, Unavailable
from raftkv.node.requests.deadlines import Reply
from raftkv.pb import store_pb2
from raftkv.pb.varint import rare_varint
from raftkv.raft.types import NodeId, Proposal
from raftkv.state.auth import NOBODY, Caller

BATCH_BYTES_MAX = 1024 * 1024
BATCH_COMMANDS_MAX = 4096
"""Maximum number of commands in a batch, because every caller waits until the whole batch is applied. Each operation of
a txn counts as one command.
"""
BATCHES_IN_FLIGHT_MAX = 8
"""Maximum number of proposed batches without a result; enough to keep the followers busy."""
BATCHES_AT_ONCE = 2
"""While this many batches are in progress, at most one batch per tick is sent without being full. On a fast network,
this makes batches larger, and gave a sixth more unary puts per second than a value of eight. On a slow network, a new
command waits for the next tick, and not for the results of earlier batches.
"""
QUEUE_BYTES_MAX = 64 * 1024 * 1024
"""A request that does not fit into the queue fails with ResourceExhausted, unless the queue is empty."""
_NUMBERS = b"\x18%b\x20%b"
"""The fields `sequence` and `settled_below` of a `CommandBatch`."""


@dataclass(slots=True, eq=False)
class Submission:
    """The commands of one caller, and the future that receives the responses."""

    commands: bytes
    """The commands, serialized as one or more occurrences of field 15 of a `CommandBatch` message."""
    count: int
    future: asyncio.Future[Sequence[Any]] | Reply
    caller: Caller = NOBODY
    operations: int = 0
    """If the command is a txn, the number of its operations; for other commands 0 or 1."""
    was_proposed: bool = False

    @property
    def weight(self) -> int:
        return max(self.count, self.operations)


@dataclass(slots=True)
class Batch:
    sequence: int
    proposal: Proposal
    submissions: list[Submission] = field(default_factory=list)

    @property
    def is_abandoned(self) -> bool:
        return all(submission.future.done() for submission in self.submissions)


class Proposals:
    """The commands that wait to be proposed, and the proposed batches that have no result yet."""

    def __init__(self, origin: NodeId, incarnation: int, first_sequence: int = 1) -> None:
        self.origin = origin
        self.incarnation = incarnation
        self._head = batch_head((origin, incarnation))
        self.queue: deque[Submission] = deque()
        """Submissions that wait to be proposed, oldest first."""
        self._queue_bytes = 0
        self._in_flight: dict[int, Batch] = {}
        self._given_up: dict[int, Batch] = {}
        """Recent batches whose callers have received errors, but which might still be applied (`LateResult`)."""
        self._next_sequence = first_sequence
        self._may_overlap = False
        """Whether this tick still allows one batch beyond `BATCHES_AT_ONCE`."""

    @property
    def is_idle(self) -> bool:
        return not self.queue and not self._in_flight

    @property
    def in_flight_count(self) -> int:
        return len(self._in_flight)

    @property
    def waiting_count(self) -> int:
        """Number of commands that callers have submitted, and that have no response yet."""
        return len(self.queue) + sum(len(batch.submissions) for batch in self._in_flight.values())

    def submit(self, submission: Submission) -> None:
        """Queue a submission. Raises ResourceExhausted if the queue is full."""
        if self.queue and self._queue_bytes + len(submission.commands) > QUEUE_BYTES_MAX:
            raise ResourceExhausted(TOO_MANY_REQUESTS)
        self.queue.append(submission)
        self._queue_bytes += len(submission.commands)

    def tick(self) -> None:
        """Allow one more batch beyond `BATCHES_AT_ONCE`."""
        self._may_overlap = True

    def next_batch(self) -> Batch | None:
        """Remove and return the next batch; None if nothing is queued, or enough batches are in progress."""
        if not self.queue or len(self._in_flight) >= BATCHES_IN_FLIGHT_MAX:
            return None
        if len(self._in_flight) >= BATCHES_AT_ONCE and self._queue_bytes < BATCH_BYTES_MAX:
            if not self._may_overlap:
                return None
            self._may_overlap = False
        submissions: list[Submission] = []
        chunks: list[bytes] = [b""]
        size = weight = 0
        has_users = False
        while self.queue:
            first = self.queue[0]
            if submissions and (
                size + len(first.commands) > BATCH_BYTES_MAX or weight + first.weight > BATCH_COMMANDS_MAX
            ):
                break
            self.queue.popleft()
            self._queue_bytes -= len(first.commands)
            # The caller has stopped waiting before the command was proposed, so skip the command.
            if first.future.done():
                continue
            first.was_proposed = True
            submissions.append(first)
            chunks.append(first.commands)
            size += len(first.commands)
            weight += first.weight
            has_users = has_users or first.caller is not NOBODY
        if not submissions:
            return None
        sequence = self._next_sequence
        self._next_sequence += 1
        chunks[0] = self._head + _NUMBERS % (rare_varint(sequence), rare_varint(min(self._in_flight, default=sequence)))
        if has_users:
            chunks[0] += store_pb2.CommandBatch(callers=_callers(submissions)).SerializeToString()
        batch = Batch(sequence, Proposal(b"".join(chunks)), submissions)
        self._in_flight[sequence] = batch
        return batch

    def put_back(self, batch: Batch) -> None:
        """Put the newest batch back at the head of the queue, because the Raft core has refused the batch."""
        assert batch.sequence == self._next_sequence - 1, f"batch {batch.sequence} is not the newest"
        del self._in_flight[batch.sequence]
        self._next_sequence -= 1
        for submission in reversed(batch.submissions):
            submission.was_proposed = False
            self.queue.appendleft(submission)
            self._queue_bytes += len(submission.commands)

    def unresolved(self) -> Iterator[Batch]:
        """Batches in progress, oldest first. Batches whose callers have all stopped waiting are removed."""
        for batch in list(self._in_flight.values()):
            if batch.is_abandoned:
                self._give_up(self._in_flight.pop(batch.sequence))
            else:
                yield batch

    def _give_up(self, batch: Batch) -> None:
        self._given_up[batch.sequence] = batch
        self._drop_given_up()

    def _drop_given_up(self) -> None:
        """Drop old batches. The state machine rejects a batch as soon as a later one has a floor above it."""
        oldest = self._next_sequence - 4 * BATCHES_IN_FLIGHT_MAX
        self._given_up = {sequence: batch for sequence, batch in self._given_up.items() if sequence >= oldest}

    def resolve(self, sequence: int, answers: Sequence[Any] | None) -> bool:
        """Pass the responses of an applied batch to its callers. `answers` is None if the batch was applied as part of
        a snapshot, so that its responses are lost.

        Returns True if this was the oldest batch in progress. An older batch that still waits was probably lost on its
        way to the leader.
        """
        batch = self._in_flight.pop(sequence, None)
        is_oldest = batch is not None and (not self._in_flight or sequence < min(self._in_flight))
        if self._given_up:
            batch = batch or self._given_up.pop(sequence, None)
            self._drop_given_up()
        if batch is None:
            return False
        position = 0
        for submission in batch.submissions:
            if not submission.future.done():
                if answers is None:
                    submission.future.set_exception(Unavailable(LEADER_CHANGED, outcome=Outcome.UNKNOWN))
                else:
                    submission.future.set_result(answers[position : position + submission.count])
            elif answers is not None and (late := getattr(submission.future, "late", None)) is not None:
                late.set(answers[position : position + submission.count])
            position += submission.count
        return is_oldest

    def fail_all(self, message: str, *, proposed: Outcome = Outcome.UNKNOWN) -> None:
        """Fail all submissions: proposed ones with the outcome `proposed`, the others with NOT_APPLIED."""
        in_flight, queue = self._in_flight, self.queue
        # The queue is emptied first, because a caller whose request fails might immediately send the next request.
        self._in_flight, self.queue, self._queue_bytes = {}, deque(), 0
        for batch in in_flight.values():
            self._give_up(batch)
            for submission in batch.submissions:
                _fail(submission, message, proposed)
        for submission in queue:
            _fail(submission, message, Outcome.NOT_APPLIED)


@lru_cache(maxsize=16)
def batch_head(wanted: tuple[NodeId, int]) -> bytes:
    """The bytes with which every serialized batch of the given origin and incarnation begins."""
    return store_pb2.CommandBatch(origin=wanted[0], incarnation=wanted[1]).SerializeToString()


def _callers(submissions: list[Submission]) -> list[store_pb2.Caller]:
    """The users that sent the commands."""
    found: list[store_pb2.Caller] = []
    for caller, his in groupby(submissions, key=lambda submission: submission.caller):
        user, revision, is_node = caller
        count = sum(submission.count for submission in his)
        found.append(store_pb2.Caller(user=user, auth_revision=revision, is_node=is_node, commands=count))
    return found


def _fail(submission: Submission, message: str, outcome: Outcome) -> None:
    if not submission.future.done():
        submission.future.set_exception(Unavailable(message, outcome=outcome))
