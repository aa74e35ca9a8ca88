"""Replaces the database `revisions` during a commit, so that single keys can still be read and written.

earlier commits        the commit in progress      changes since it began
a read transaction     a copy in memory            only in memory, until the next transaction begins
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from raftkv.state.mvcc.environment import Environment


class ValuesInCommit:
    """Stands in for a cursor. It has only the methods that single keys need, so any other use fails at once.

    Args:
        committing: the values in the transaction of the commit, by revision (`schema.REVISION`).
    """

    def __init__(self, environment: Environment, committing: Mapping[bytes, bytes]) -> None:
        self._reader = environment.reader()
        self.view = self._reader.txn
        self._get_older = environment.large_values.getter(self.view.cursor(environment.revisions))
        self._committing = committing
        self.unwritten: dict[bytes, bytes] = {}

    def get(self, revision: bytes, default: bytes | None = None) -> bytes | None:
        return self.unwritten.get(revision) or self._committing.get(revision) or self._get_older(revision) or default

    def put(self, revision: bytes, stored: bytes, *, append: bool) -> bool:
        self.unwritten[revision] = stored
        return append

    def putmulti(self, values: Sequence[tuple[bytes, bytes]], *, append: bool) -> tuple[int, int]:
        self.unwritten.update(values)
        return len(values), append * len(values)

    def close(self) -> None:
        """End the read transaction. Only `unwritten` may be used afterwards."""
        self._reader.close()
