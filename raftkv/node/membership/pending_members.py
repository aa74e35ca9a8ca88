"""Records new members that are not in the member table yet. A new member appears in the member table only after the log
entry that adds it is applied.

When a log entry with a membership change is appended, the new membership takes effect immediately, even before the
entry is committed (Raft dissertation §4.1). If the leader is lost before the addition of a member is committed, the
remaining members might need the new member's vote. To connect to a new member, the remaining members use the address in
the entry that adds it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft.types import Entry, EntryKind


class PendingMembers:
    """The new members. Each member is stored under the index of the log entry that adds it."""

    def __init__(self) -> None:
        self._members: dict[int, rpc_pb2.Member] = {}

    def appended(self, entries: Sequence[Entry]) -> bool:
        """Record entries that were appended to the log. If the log already contained entries with the same or higher
        indexes, the new entries have replaced them. Returns True if this call has changed the set of members that are
        being added.
        """
        gone = [index for index in self._members if index >= entries[0].index] if entries else []
        for index in gone:
            del self._members[index]
        come = [entry for entry in entries if entry.kind is EntryKind.MEMBERSHIP and entry.data]
        for entry in come:
            change = store_pb2.MemberChange.FromString(entry.data)
            if change.HasField("add"):
                self._members[entry.index] = change.add
        return bool(gone or come)

    def applied(self, index: int) -> None:
        """Forget the new members that were added by entries up to `index`, because the member table now contains
        them.
        """
        self._members = {at: member for at, member in self._members.items() if at > index}

    def beside(self, members: Iterable[rpc_pb2.Member]) -> list[rpc_pb2.Member]:
        """Return the new members that are not in the given list of members yet."""
        known = {member.ID for member in members}
        return [member for member in self._members.values() if member.ID not in known]
