"""Linearizable reads that append nothing to the log (ReadIndex, dissertation §6.4).

When a read arrives, the leader records its commit index. The read may use the state at this index once a quorum has
answered a later heartbeat, which proves that the node was still the leader. Heartbeat rounds are therefore numbered
within a term, and followers return the number. All reads between two calls of `Raft.take_ready()` share the next round.

A follower's request is itself such a proof if it has the leader's term, and the two nodes are a quorum. It then needs no
round. It proves nothing about other reads, which might have arrived after it was sent.

A new leader might not know yet that some entries are committed, although the previous leader has already applied them.
Reads therefore wait until it has committed an entry of its own term.
"""

from __future__ import annotations

from collections import deque

from raftkv.immutable import immutable
from raftkv.raft.types import NodeId


@immutable
class PendingRead:
    """A read that the node `origin` has requested. `origin` can be the leader itself."""

    origin: NodeId
    context: int


class ReadIndexQueue:
    """Reads that are not confirmed yet.

    Invariant: the heartbeat rounds and log indexes in `_waiting` are in ascending order.
    """

    __slots__ = ("_held", "_waiting", "round", "unsent")

    def __init__(self) -> None:
        self.round = 0
        """Number of the last heartbeat round that this leader has started."""
        self._held: list[PendingRead] = []
        self.unsent: list[tuple[PendingRead, int]] = []
        """Reads that need a new heartbeat round, and the commit index at which each of them arrived."""
        self._waiting: deque[tuple[int, PendingRead, int]] = deque()

    @property
    def requesters(self) -> set[NodeId]:
        """The nodes that have requested the reads which the next heartbeat round will confirm."""
        return {read.origin for read, _ in self.unsent}

    @property
    def is_waiting(self) -> bool:
        """Whether at least one read waits until a quorum has answered a heartbeat round."""
        return bool(self._waiting)

    def hold(self, read: PendingRead) -> None:
        """Delay a linearizable read until this leader has committed an entry of its own term."""
        self._held.append(read)

    def add(self, read: PendingRead, commit_index: int) -> None:
        self.unsent.append((read, commit_index))

    def release_held(self, commit_index: int) -> None:
        """Include the delayed reads in the next round, after the first commit of the term."""
        self.unsent.extend((read, commit_index) for read in self._held)
        self._held.clear()

    def start_round(self) -> int:
        """Begin a heartbeat round for all reads so far, and return its number."""
        self.round += 1
        for read, index in self.unsent:
            self._waiting.append((self.round, read, index))
        self.unsent.clear()
        return self.round

    def confirm(self, confirmed_round: int) -> list[tuple[PendingRead, int]]:
        """Return the reads whose round a quorum has acknowledged, each with its log index."""
        done = []
        while self._waiting and self._waiting[0][0] <= confirmed_round:
            _, read, index = self._waiting.popleft()
            done.append((read, index))
        return done

    def drain(self) -> list[PendingRead]:
        """Remove and return all reads, because leadership was lost."""
        reads = [read for _, read, _ in self._waiting] + [read for read, _ in self.unsent] + self._held
        self._waiting.clear()
        self.unsent.clear()
        self._held.clear()
        return reads
