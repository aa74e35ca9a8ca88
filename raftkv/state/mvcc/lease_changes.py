"""The changes of leases since the last commit. With a view of that commit, they answer reads during the next one."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from raftkv.state.mvcc.leases import Lease

CHANGES_MAX: Final = 4096
"""Beyond this number, changes are not recorded, and commands that read leases wait for the end of the next commit."""


class LeaseChanges:
    """The difference between the leases in the last commit and the current ones.

    Attributes:
        leases: the changed leases by ID; None for one that has ended.
        keys: for each lease ID, the keys that were attached (True) or detached (False).
        room: the number of further changes that can be recorded; negative if some might be missing.
        is_in_use: whether to record changes beyond that number, because the rest of their log entry can read them.
    """

    def __init__(self) -> None:
        self.leases: dict[int, Lease | None] = {}
        self.keys: dict[int, dict[bytes, bool]] = {}
        self.room = CHANGES_MAX
        self.is_in_use = False

    def set_lease(self, lease_id: int, lease: Lease | None) -> None:
        self.room -= 1
        if self.room >= 0 or self.is_in_use:
            self.leases[lease_id] = lease

    def set_key(self, lease_id: int, key: bytes, *, is_attached: bool) -> None:
        self.room -= 1
        if self.room >= 0 or self.is_in_use:
            keys = self.keys.setdefault(lease_id, {})
            if keys.pop(key, None) is None:  # Otherwise, this change undoes the previous one.
                keys[key] = is_attached

    def detach_all(self, lease_id: int, keys: Iterable[bytes]) -> None:
        for key in keys:
            if self.room < 0:
                return
            self.set_key(lease_id, key, is_attached=False)

    def next_key(self, lease_id: int, start: bytes, committed: Iterable[bytes]) -> bytes | None:
        """Return a lease's first key at or after `start`, given its committed keys from there on, in order."""
        changed = self.keys.get(lease_id, {})
        attached = [key for key, is_attached in changed.items() if is_attached and key >= start]
        kept = next((key for key in committed if key not in changed), None)
        return min(attached if kept is None else [kept, *attached], default=None)
