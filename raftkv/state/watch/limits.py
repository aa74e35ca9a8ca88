"""Limits of a node's watches."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True, slots=True)
class WatchLimits:
    """Limits for the memory and the time that the watches of a node use. Sizes are in bytes.

    An *outbox* is the queue of responses for one stream, and a *slice* the part of the history that is read at a time.
    `deliveries_per_step` limits each kind of work in one call of `Hub.step`. A delivery is one revision for one
    watcher, and takes a few microseconds. After collecting `events_gathered` events of one revision, the `Hub` checks
    whether they still fit into the outboxes.
    """

    watches_per_connection: int = 20_000
    outbox_bytes: int = 1024 * 1024
    outboxes_bytes: int = 64 * 1024 * 1024
    fragment_bytes: int = 2 * 1024 * 1024
    slice_records: int = 1000
    slice_bytes: int = 1024 * 1024
    deliveries_per_step: int = 500
    events_gathered: int = 5000
