"""Caches the first free keys of job queues, so that a claim passes over no finished or taken job a second time.

    NAME/jobs/   finished, not compacted │ taken │ free │ taken │ free ┃ not read yet
                                                                    frontier

Like `key_blocks`, the cache is computed from the index, never stored, and emptied when the state is loaded again. It
changes only how long a search takes, and never its result.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

from raftkv.pb.job_keys import DUE, JOBS, TAKEN

HEADS_MAX: Final = 8192
"""A queue has two heads. Beyond this number, the least recently used one is dropped."""
NAMES_MAX: Final = 256
"""A head with more names moves its frontier back."""
_AREA: Final = re.compile(b"/(%b)" % b"|".join(map(re.escape, (JOBS, TAKEN, DUE))))


class Head:
    """The beginning of a list of keys, which are named without their prefix.

    Invariant: a name below `frontier` that is not in `unsure` is in `free` exactly if its key exists and has no claim.
    """

    __slots__ = ("free", "frontier", "unsure")

    def __init__(self) -> None:
        self.frontier = b""
        self.free: set[bytes] = set()
        self.unsure: set[bytes] = set()

    def change(self, name: bytes, *, might_be_free: bool) -> None:
        self.free.discard(name)
        if not might_be_free:
            self.unsure.discard(name)
        elif name < self.frontier:
            self.unsure.add(name)
            if len(self.free) + len(self.unsure) > NAMES_MAX:
                self.forget_from(sorted(self.free | self.unsure)[NAMES_MAX // 2])

    def forget_from(self, name: bytes) -> None:
        self.frontier = min(self.frontier, name)
        self.free = {one for one in self.free if one < name}
        self.unsure = {one for one in self.unsure if one < name}


class QueueHeads(dict[bytes, Head]):
    """The heads by the prefix of their keys, with the most recently used one last."""

    def use(self, area: bytes) -> Head:
        head = self[area] = self.pop(area) if area in self else Head()
        if len(self) > HEADS_MAX:
            del self[next(iter(self))]
        return head

    def change(self, key: bytes, *, exists: bool) -> None:
        """Record that a key was created or deleted. It belongs to several queues if one's name contains another's."""
        found = _AREA.search(key)
        while found is not None:
            start, end = found.span(1)
            is_claim = found[1] == TAKEN
            if (head := self.get(key[:start] + JOBS if is_claim else key[:end])) is not None:
                head.change(key[end:], might_be_free=exists != is_claim)
            found = _AREA.search(key, start)

    def delete_all(self, keys: Sequence[bytes]) -> None:
        """Record the deletion of keys, given in ascending order."""
        if len(keys) <= HEADS_MAX:
            for key in keys:
                self.change(key, exists=False)
            return
        for area, head in self.items():
            for prefix in (area, area.removesuffix(JOBS) + TAKEN):
                first = bisect_left(keys, prefix)
                if first < len(keys) and keys[first].startswith(prefix):
                    head.forget_from(keys[first][len(prefix) :])
