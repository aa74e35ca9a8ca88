"""The leader's record of one follower, which limits how many append requests are sent at the same time.

PROBE       the match index is unknown, so the leader sends one append request at a time
REPLICATE   the logs match, so the leader sends further append requests without waiting for responses, up to a limit
SNAPSHOT    the follower needs entries that were compacted, so the leader sends no entries until it has a snapshot

PROBE --accepted--> REPLICATE --refused, unreachable--> PROBE --compacted--> SNAPSHOT --sent, failed--> PROBE
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from enum import Enum


class ProgressState(Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class InFlight:
    """The size and the last index of each unanswered append request to one follower, oldest first."""

    __slots__ = ("_bytes", "_bytes_max", "_count_max", "_sent")

    def __init__(self, count_max: int, bytes_max: int) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._bytes = 0
        self._sent: deque[tuple[int, int]] = deque()

    def __len__(self) -> int:
        return len(self._sent)

    @property
    def is_full(self) -> bool:
        return len(self._sent) >= self._count_max or self._bytes >= self._bytes_max

    def add(self, last_index: int, size_bytes: int) -> None:
        self._sent.append((last_index, size_bytes))
        self._bytes += size_bytes

    def free_to(self, index: int) -> None:
        """Remove the requests that end at `index` or before, because the follower has answered them."""
        while self._sent and self._sent[0][0] <= index:
            self._bytes -= self._sent.popleft()[1]

    def clear(self) -> None:
        self._sent.clear()
        self._bytes = 0


@dataclass(slots=True)
class Progress:
    """Progress of one follower.

    Invariants: match_index < next_index. `match_index` never decreases within a term.
    """

    next_index: int
    in_flight: InFlight
    last_contact_tick: int
    """The leader's tick at the follower's last response, for CheckQuorum."""
    has_answered: bool = False
    """Whether the follower has responded in this term."""
    severity: int | None = None
    """How unhealthy the follower is; None if it has not reported this in the current term."""
    match_index: int = 0
    state: ProgressState = ProgressState.PROBE
    probe_sent: bool = False
    commit_sent: int = 0
    """The highest commit index sent to the follower."""
    match_advanced_tick: int = 0
    """Tick at which `match_index` last advanced, or the leader last sent an empty append request to check it."""
    acked_round: int = 0
    """The latest heartbeat round that the follower acknowledged."""
    removed_at_index: int = 0
    """Index of the entry that removes this member, or 0. The leader keeps replicating to the member until
    `has_learned_removal` is true.
    """
    removed_tick: int = 0

    @property
    def has_learned_removal(self) -> bool:
        """Whether the follower has the entry that removes it, and was sent a commit index that covers this entry."""
        return 0 < self.removed_at_index <= min(self.match_index, self.commit_sent)

    @property
    def is_paused(self) -> bool:
        match self.state:
            case ProgressState.REPLICATE:
                return self.in_flight.is_full
            case ProgressState.PROBE:
                return self.probe_sent
            case ProgressState.SNAPSHOT:
                return True

    def needs_append(self, last_index: int, commit_index: int) -> bool:
        """Whether the leader might have to send an append request, because the follower might lack entries or the
        latest commit index. The arguments are the leader's own indexes.
        """
        return (
            self.next_index <= last_index
            or self.commit_sent < commit_index
            or self.state is not ProgressState.REPLICATE
            or self.removed_at_index > 0
        )

    def become_probe(self, next_index: int) -> None:
        assert next_index > self.match_index, f"next {next_index} must be greater than match {self.match_index}"
        self.state = ProgressState.PROBE
        self.next_index = next_index
        self.probe_sent = False
        self.in_flight.clear()

    def become_snapshot(self) -> None:
        self.state = ProgressState.SNAPSHOT
        self.probe_sent = False
        self.in_flight.clear()

    def sent(self, last_index: int, size_bytes: int) -> None:
        """Record an append request that ends at `last_index`."""
        if self.state is ProgressState.PROBE:
            self.probe_sent = True
        elif last_index >= self.next_index:
            self.in_flight.add(last_index, size_bytes)
            self.next_index = last_index + 1

    def accepted(self, match_index: int, log_first_index: int) -> bool:
        """Record that the follower has all entries up to `match_index`. Returns False if that was known."""
        self.in_flight.free_to(match_index)
        advanced = match_index > self.match_index
        if advanced:
            self.match_index = match_index
            if self.next_index <= match_index:
                self.next_index = match_index + 1
        if self.state is ProgressState.PROBE and match_index == self.match_index:
            self._become_replicate()
        elif self.state is ProgressState.SNAPSHOT and advanced and match_index + 1 >= log_first_index:
            # The leader still has all entries that the follower needs after the snapshot, so it can send entries again.
            self._become_replicate()
        return advanced

    def _become_replicate(self) -> None:
        self.state = ProgressState.REPLICATE
        self.next_index = self.match_index + 1
        self.in_flight.clear()

    def refused(self, prev_index: int, agree_index: int) -> bool:
        """Record the refusal of the entries after `prev_index`. The logs might match up to `agree_index`. Returns False
        if the refusal is outdated, and therefore ignored.
        """
        if self.state is ProgressState.SNAPSHOT or prev_index <= self.match_index:
            return False
        if self.state is ProgressState.REPLICATE:
            self.become_probe(self.match_index + 1)
            return True
        if prev_index != self.next_index - 1:
            return False
        self.become_probe(max(min(prev_index, agree_index + 1), self.match_index + 1))
        return True

    def check(self) -> None:
        assert self.match_index < self.next_index, f"match {self.match_index} >= next {self.next_index}"
        assert self.state is ProgressState.REPLICATE or not len(self.in_flight), f"{self.state} with appends in flight"
