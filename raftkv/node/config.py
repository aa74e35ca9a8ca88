"""Defines the settings of a node, such as its intervals, timeouts and memory limits."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class NodeConfig:
    """Settings of a node for running its Raft core. Times are in seconds."""

    tick_s: float = 0.01
    repropose_ticks: int = 100
    """Ticks without a result after which a proposal is sent again, because a message might be lost."""
    tie_breaker_call_s: float = 2.0
    """Timeout of one request to the tie-breaker's record, which lets half of the voters continue (`tie_breaker`)."""
    tie_breaker_read_s: float = 10.0
    """Interval between reads of the tie-breaker's record. They detect a lost record before an election needs it, and
    keep a connection open.
    """
    entries_retained: int = 10_000
    log_bytes_retained: int = 16 * 1024 * 1024
