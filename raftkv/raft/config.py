"""Configuration of the Raft core. Times are in ticks, whose length the caller of `Raft.tick` determines.

The tie-breaker is a record outside the cluster that lets half of the voters continue (`raftkv.raft.tie_breaker`).
"""

from __future__ import annotations

from dataclasses import dataclass

from raftkv.raft.types import NodeId


@dataclass(frozen=True, kw_only=True, slots=True)
class RaftConfig:
    """Limits and timeouts of one Raft node.

    Raises:
        ValueError: a value is out of range, or two values contradict each other.
    """

    node_id: NodeId
    term_mark: bytes = b""
    """Data of the NOOP with which this node begins each term that it leads. A random value for each process
    distinguishes two logs in which the same term had different leaders (`raftkv.lineage`).
    """
    election_timeout_ticks: int = 30
    """Ticks without a message from a leader after which a follower campaigns, plus an offset for each node."""
    heartbeat_interval_ticks: int = 5
    tie_break_wait_ticks: int = 0
    """Minimum ticks without a leader before a node with half of the votes asks the tie-breaker."""
    append_bytes_max: int = 1024 * 1024
    """Maximum payload of one AppendRequest. A larger entry is sent alone."""
    inflight_appends_max: int = 64
    """Maximum number of AppendRequests to the same follower that wait for a response."""
    inflight_bytes_max: int = 16 * 1024 * 1024
    """Maximum total payload of the unanswered AppendRequests to one follower."""
    uncommitted_bytes_max: int = 64 * 1024 * 1024
    """Above this size of uncommitted entries, the leader refuses proposals, so that its memory stays bounded."""
    committed_bytes_max: int = 4 * 1024 * 1024
    """Maximum payload of the committed entries in one `Ready`. The next `Ready` has the rest."""
    unapplied_bytes_max: int = 64 * 1024 * 1024
    """While the state machine has this much left to apply, it receives no further entries."""

    def __post_init__(self) -> None:
        if not 0 < self.node_id < 2**64:
            raise ValueError(f"node_id {self.node_id} is not in 1 .. 2**64-1")
        if self.heartbeat_interval_ticks < 1:
            raise ValueError(f"heartbeat_interval_ticks {self.heartbeat_interval_ticks} is below 1")
        if self.tie_break_wait_ticks < 0:
            raise ValueError(f"tie_break_wait_ticks {self.tie_break_wait_ticks} is below 0")
        if self.election_timeout_ticks <= self.heartbeat_interval_ticks:
            raise ValueError(
                f"election_timeout_ticks {self.election_timeout_ticks} must exceed "
                f"heartbeat_interval_ticks {self.heartbeat_interval_ticks}"
            )
        for name in (
            "append_bytes_max",
            "inflight_appends_max",
            "inflight_bytes_max",
            "uncommitted_bytes_max",
            "unapplied_bytes_max",
        ):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} {getattr(self, name)} is below 1")
