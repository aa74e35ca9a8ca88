"""Deduplication of proposals: one that was sent twice is applied once.

A node sends a proposal again if the leader changed and the first attempt might be lost, so the log can contain it
twice. Each proposal has the ID of the proposing member (`origin`), a number that increases with each start of this member
(`incarnation`), and a sequence number. It also has a floor (`settled_below`): the member will never again propose a
proposal with a lower sequence number. For each member, the state machine therefore stores only the floor and the applied
sequence numbers above it.

These records are part of the replicated state and of snapshots, and are never deleted.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass, field

from raftkv.errors import CorruptionError

_HEAD = struct.Struct(">QQ")


@dataclass(slots=True)
class OriginRecord:
    """The proposals of one member that were applied since its latest start (`incarnation`): all with a sequence number
    below `floor`, and those in `applied`.

    Invariant: `applied` contains no sequence number below `floor`.
    """

    incarnation: int = 0
    floor: int = 0
    applied: set[int] = field(default_factory=set)

    def encode(self) -> bytes:
        """Encode the record. Equal records have the same encoding on every node."""
        return _HEAD.pack(self.incarnation, self.floor) + struct.pack(f">{len(self.applied)}Q", *sorted(self.applied))

    @staticmethod
    def decode(data: bytes) -> OriginRecord:
        """Raises CorruptionError if `data` is not an encoded record."""
        if len(data) < _HEAD.size or len(data) % 8:
            raise CorruptionError(f"the record of an origin has {len(data)} bytes")
        incarnation, floor = _HEAD.unpack_from(data)
        count = (len(data) - _HEAD.size) // 8
        return OriginRecord(incarnation, floor, set(struct.unpack_from(f">{count}Q", data, _HEAD.size)))


class Origins:
    """The deduplication records of all members that have made proposals."""

    def __init__(self, records: dict[int, OriginRecord] | None = None) -> None:
        self._records = {} if records is None else records
        self._changed: set[int] = set()

    def accept(self, origin: int, incarnation: int, sequence: int, settled_below: int) -> bool:
        """Return whether a proposal of commands was not applied before, and record it as applied."""
        record = self._records.get(origin)
        if record is None or record.incarnation < incarnation:
            record = self._records[origin] = OriginRecord(incarnation)
        elif record.incarnation > incarnation:
            # The proposer has restarted since it made this proposal, so it no longer waits for the result.
            return False
        self._changed.add(origin)
        applied = record.applied
        if settled_below > record.floor:
            record.floor = settled_below
            record.applied = applied = {one for one in applied if one >= settled_below}
        if sequence < record.floor or sequence in applied:
            return False
        if sequence == record.floor:
            record.floor += 1
        else:
            applied.add(sequence)
        while record.floor in applied:  # Raise the floor past all sequence numbers whose proposals were applied.
            applied.remove(record.floor)
            record.floor += 1
        return True

    def is_applied(self, origin: int, incarnation: int, sequence: int) -> bool:
        """Return whether a proposal was applied. The result is reliable only while the proposer still waits for the proposal.
        After that, the floor can pass a proposal that was never applied.
        """
        record = self._records.get(origin)
        if record is None or record.incarnation != incarnation:
            return False
        return sequence < record.floor or sequence in record.applied

    def rejects(self, origin: int, incarnation: int, sequence: int) -> bool:
        """Return whether `accept` would reject a proposal now, as outdated or as a repetition."""
        record = self._records.get(origin)
        is_outdated = record is not None and record.incarnation > incarnation
        return is_outdated or self.is_applied(origin, incarnation, sequence)

    def take_changed(self) -> list[tuple[int, OriginRecord]]:
        """Return the records that have changed since the previous call, in the order of the members' IDs."""
        changed = sorted(self._changed)
        self._changed.clear()
        return [(origin, self._records[origin]) for origin in changed]
