"""The rules for log entries of earlier cluster versions (`raftkv.version`).

No other code that applies an entry reads the version. A log cannot be converted, as a data file is
(`raftkv.state.mvcc.upgrade`): members have applied different parts of it, and one that lags receives old entries later.
Each entry therefore keeps the result that it had when it was written.

Two fields appear only in old entries, so they need no version: `Branch.bump` (`apply_bump`), and `grantedAtMs` of a lease
(`raftkv.state.lease.commands`).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Final

from raftkv import version
from raftkv.pb import store_pb2
from raftkv.pb.txns import Comparison, Deletion
from raftkv.state.mvcc.selection import Slice
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import WorkLimit, compares_too_much


class WorkLimitBefore11(WorkLimit):
    """The rules for cluster versions below 11. Deleted keys count until they are compacted.

    At a limit, the result can depend on the borders of the slices in which keys are read (`mvcc.selection`), so these
    must never change.
    """

    __slots__ = ()
    _counts_deleted = True

    def _carried_over(self) -> tuple[int, int]:
        return self.left

    def match_in_steps(
        self, store: Store, compare: Comparison, is_match: Callable[[bytes], bool], revision: int
    ) -> Generator[bytes, None, bool | None]:
        self.check_left()
        is_empty = True
        for piece in self._slices(store, compare.key, compare.range_end, revision):
            for position, (key, packed) in enumerate(piece.found):
                if not is_match(packed):
                    self._keys -= position + 1 + sum(one < key for one in piece.unseen)
                    self._check_compares()
                    return False
                if self.is_break_due():
                    yield b""
            self._count_slice(piece)
            self._check_compares()
            is_empty = is_empty and not piece.keys
            if self.is_break_due():
                yield b""
        return None if is_empty else True

    def _count_slice(self, piece: Slice) -> None:
        self._count_with_deleted(piece)


class WorkLimitBefore4(WorkLimitBefore11):
    """The rules for cluster versions below 4. Compacted keys that are still on disk count as work, and
    deletions do not.
    """

    def check_left(self) -> None:
        pass

    def check_deletions(self, store: Store, ranges: Sequence[Deletion]) -> Iterator[None]:
        return iter(())

    def select(self, store: Store, key: bytes, range_end: bytes) -> Iterator[Slice]:
        return WorkLimitBefore11().select(store, key, range_end)

    def count_deletion(self) -> None:
        pass

    def match_in_steps(
        self, store: Store, compare: Comparison, is_match: Callable[[bytes], bool], revision: int
    ) -> Generator[bytes, None, bool | None]:
        is_empty = True
        slices = self._slices(store, compare.key, compare.range_end, revision, self._count_slice)
        for piece in slices:
            if self.is_spent:
                raise compares_too_much()
            if not all(map(is_match, piece.versions)):
                return False
            is_empty = is_empty and not piece.keys
            if self.is_break_due():
                yield b""
        return None if is_empty else True

    def count_comparison(self, has_key: bool) -> None:
        super().count_comparison(has_key=True)

    def compared(self, size: int) -> None:
        pass

    def _count_with_deleted(self, piece: Slice) -> None:
        self._keys -= piece.looked_at


@dataclass(frozen=True, kw_only=True, slots=True)
class Rules:
    """How the entries of one cluster version are applied. The defaults are today's rules."""

    takes_long_keys: bool = True
    """Otherwise, a key that is too long for LMDB is refused."""
    work_limit: type[WorkLimit] = WorkLimit
    stores_roles: bool = True
    """Whether each change of the membership also sets `isLearner` in the member table."""
    salts_sessions: bool = True
    """Otherwise, the ID of a client session (`sessions`) does not depend on the salt in its request."""
    renews_answer_limit: bool = True
    """Whether a write in a session gets a small response even if other commands of its entry have used up the limit."""
    checks_member_commands: bool = True
    """Whether a command that only members create is refused if its caller is a client."""
    removes_oldest: bool = True
    """Whether the oldest results, sessions and tokens are deleted in favour of new ones. Otherwise, sessions refuse new
    data at higher limits, and only the tokens of each user are limited.
    """
    counts_back_from_gaps: bool = True
    """Whether a compaction at a skipped revision keeps as many writes as it would without the revision bump of a
    restore (`jumps`). Scripts subtract from the present revision. Otherwise, it removes all history before the bump.
    """
    counts_ended_leases: bool = False
    """Whether the expiry of a lease counts as a write (`Records.write_index`) even if a jump has caused it."""


_CURRENT: Final = Rules()
_BEFORE_14: Final = replace(_CURRENT, removes_oldest=False, counts_back_from_gaps=False, counts_ended_leases=True)
_BEFORE_12: Final = replace(_BEFORE_14, checks_member_commands=False)
_BEFORE_11: Final = replace(_BEFORE_12, work_limit=WorkLimitBefore11)
_BEFORE_8: Final = replace(_BEFORE_11, renews_answer_limit=False)
_BEFORE_7: Final = replace(_BEFORE_8, salts_sessions=False)
_BEFORE_6: Final = replace(_BEFORE_7, stores_roles=False)
_BEFORE_4: Final = replace(_BEFORE_6, work_limit=WorkLimitBefore4)
_BEFORE_2: Final = replace(_BEFORE_4, takes_long_keys=False)
_BEFORE: Final = {
    version.LONG_KEYS: _BEFORE_2,
    version.EQUAL_WORK: _BEFORE_4,
    version.SELF_REPAIR: _BEFORE_6,
    version.ONE_HISTORY: _BEFORE_7,
    version.OWN_ANSWERS: _BEFORE_8,
    version.EXISTING_KEYS: _BEFORE_11,
    version.MEMBER_COMMANDS: _BEFORE_12,
    version.OLDEST_GIVE_WAY: _BEFORE_14,
}


def rules_of(cluster_version: int) -> Rules:
    return next((rules for end, rules in _BEFORE.items() if cluster_version < end), _CURRENT)


def apply_bump(store: Store, branch: store_pb2.Branch) -> None:
    """At cluster version 12, `--force-new-cluster` raised the revision with its membership entry, and compacted all
    history.
    """
    if branch.bump:
        store.skip_compacted(branch.bump)
