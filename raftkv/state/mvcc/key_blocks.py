"""Stores the number of keys in blocks of neighbouring keys, so that counting a range does not read each key again.

    keys      a  b  c  d  e   f  g  h  i   j k l …            x  y
    blocks   [a ─────────── f): 5 [f ─── j): 4    not read yet   [x ─ end): 2

A read that scans keys stores their number in blocks, and every write updates these numbers. A later read adds them up,
and searches the index only between the blocks. It skips blocks whose keys are all deleted. If a block is read
repeatedly, its serialized keys and values are cached, too, until one of them is written.

Ranges with few keys (`short_ranges`) create no blocks. Longer ones leave their borders, but join the small blocks next
to them. The number of blocks therefore depends on the number of keys, and not on the number of earlier reads. Cached
responses are split and joined with their blocks, so overlapping ranges share them.

Blocks are computed from the index, never stored, and deleted when the state is loaded again. They differ between
members, and each builds the responses that client sessions store for retries (`machine.sessions`) from its own. A range
must therefore have the same response with any blocks, also after the earlier changes of its txn.
"""

from __future__ import annotations

import sys
from bisect import bisect_left, bisect_right, insort
from typing import Final

from raftkv.pb.fast_parse import split_kvs

BLOCKS_MAX: Final = 16_384
"""Maximum number of blocks, which take about 5 MB. At the limit, all are deleted, and later reads create new ones."""


ANSWER_BYTES_MAX: Final = 8 << 20
"""Maximum total size of the cached responses. The least recently read responses are dropped first."""


ANSWERS_MAX: Final = 64
"""Maximum number of cached responses that are joined into one piece of a larger response."""


JOINED_BYTES_MAX: Final = 1 << 20
"""Joined blocks keep their cached responses up to this size, which is that of a slice of a read."""


class Block:
    """A range of neighbouring keys, from `start` up to, but not including, `end`, whose keys were counted. If `end` is
    None, the block has no upper bound.

    Attributes:
        count: number of existing keys in the block.
        entries: estimated cost of scanning the block, in keys of the index, including deleted ones.
        changed: revision after which no key in the block was created or deleted.
        answers: cached parts of responses, with values (False) and without values (True, for `keys_only`).
        answered: revision at which `answers` were read, and after which no key in the block was written.
    """

    __slots__ = ("answered", "answers", "changed", "count", "end", "entries", "start")

    def __init__(self, start: bytes, end: bytes | None, count: int, changed: int, entries: int = 0) -> None:
        self.start = start
        self.end = end
        self.count = count
        self.entries = max(entries, count)
        self.changed = changed
        self.answers: dict[bool, bytes] = {}
        self.answered = 0


class KeyBlocks:
    """All blocks of a store, which do not overlap."""

    def __init__(self) -> None:
        self.starts: list[bytes] = []
        """The first keys of all blocks, in ascending order."""
        self._blocks: dict[bytes, Block] = {}
        """Maps the first key of each block to the block."""
        self._answered: dict[bytes, Block] = {}
        """Blocks with cached responses, in the order in which they were last read."""
        self._answer_bytes = 0

    def __len__(self) -> int:
        return len(self.starts)

    def clear(self) -> None:
        self.starts.clear()
        self._blocks.clear()
        self._answered.clear()
        self._answer_bytes = 0

    # --- reads --------------------------------------------------------------------------------------------------------

    def count(
        self, start: bytes, end: bytes | None, revision: int, *, only_empty: bool = False, blocks_max: int = sys.maxsize
    ) -> tuple[int, bytes | None]:
        """Count the keys in adjacent blocks from `start` on. Counting stops at a key in no block, at a block in which a
        key was created or deleted after `revision`, after `blocks_max` blocks, and with `only_empty` at the first block
        with a key.

        Returns:
            The number of keys, and the key at which the count ended; None if the blocks extend to `end`.
        """
        total = 0
        find = self._blocks.get
        for _ in range(blocks_max):
            block = find(start)
            if block is None or block.changed > revision:
                break
            if (block.count and only_empty) or (end is not None and (block.end is None or block.end > end)):
                break
            total += block.count
            if block.end is None or block.end == end:
                return total, None
            start = block.end
        return total, start

    def has_at_least(self, start: bytes, end: bytes | None, keys: int, size: int) -> bool:
        """Return whether the first few blocks inside a range show that it has this many keys or bytes now."""
        position = bisect_left(self.starts, start)
        for first in self.starts[position : position + 4]:
            block = self._blocks[first]
            if end is not None and (block.end is None or block.end > end):
                break
            keys -= block.count
            size -= len(block.answers.get(False, b""))
        return keys <= 0 or size <= 0

    def has_ends(self, start: bytes, end: bytes | None) -> bool:
        """Return whether a range begins and ends within blocks. Its keys have then probably all been counted."""
        if self._around(start) is None:
            return False
        position = len(self.starts) if end is None else bisect_left(self.starts, end)
        last_end = self._blocks[self.starts[position - 1]].end
        return last_end is None or (end is not None and end <= last_end)

    def next_border(self, start: bytes, end: bytes | None) -> bytes | None:
        """Return where a read from `start` must end: at the next start or end of a block, or at `end` if that is first."""
        position = bisect_right(self.starts, start)
        around = self._around(start)
        border = around.end if around else self.starts[position] if position < len(self.starts) else None
        return end if border is None or (end is not None and end < border) else border

    def learn(self, start: bytes, end: bytes | None, count: int, revision: int, entries: int = 0) -> Block | None:
        """Add a block from `start` to `end`, in which a read at `revision` has found `count` keys. No key in this range
        may have been created or deleted since.

        No cached block may begin or end inside the new one (`next_border`). If the new block is the beginning or the
        end of a larger block, the rest of the larger block is kept.

        Returns:
            The block, if an earlier read has counted its keys, too; otherwise None.
        """
        around = self._around(start)
        if around is not None and around.start == start and around.end == end:
            around.entries = max(entries, count)
            return around
        block = Block(start, end, count, revision, entries)
        if len(self.starts) >= BLOCKS_MAX:
            self.clear()
        elif around is not None and (around.start == start or around.end == end):
            self._split(around, block)
            return block
        elif around is not None:
            self._remove(around)
        self._add(block)
        return None

    def _split(self, whole: Block, part: Block) -> None:
        """Replace a block by `part`, which is its beginning or its end, and by the rest."""
        rest = Block(whole.start, whole.end, whole.count - part.count, whole.changed, whole.entries - part.entries)
        if whole.end == part.end:
            rest.end = part.start
            first, second = rest, part
        else:
            assert part.end is not None, f"a block from {part.start!r} on reaches beyond its border"
            rest.start = part.end
            first, second = part, rest
        answers = whole.answers.copy()
        self._remove(whole)
        self._add(rest)
        self._add(part)
        for keys_only, answer in answers.items():
            for block, own in zip((first, second), split_kvs(answer, first.count), strict=True):
                self.keep(block, own, whole.answered, keys_only=keys_only)

    def join_small(self, key: bytes, entries_max: int, borders: tuple[bytes | None, ...]) -> None:
        """Join adjacent blocks near `key` that have fewer than `entries_max` entries together, except at `borders`."""
        position = bisect_left(self.starts, key)
        before, *others = map(self._blocks.__getitem__, self.starts[max(0, position - 2) : position + 3])
        for block in others:
            is_small = before.entries + block.entries < entries_max
            if is_small and before.end == block.start and block.start not in borders:
                self._join(before, block)
            else:
                before = block

    def keep(self, block: Block, answer: bytes, revision: int, *, keys_only: bool) -> None:
        """Cache the serialized KeyValues of one block at `revision`. No key in it may have been written since."""
        if not block.count:
            return  # Reads skip an empty block, which can also be merged with its neighbour.
        self._answer_bytes -= len(block.answers.get(keys_only, b""))
        block.answers[keys_only] = answer
        block.answered = max(revision, block.answered)
        self._answer_bytes += len(answer)
        self._answered[block.start] = block
        while self._answer_bytes > ANSWER_BYTES_MAX:
            self._drop_answers(next(iter(self._answered.values())))

    def answer(
        self,
        start: bytes,
        end: bytes | None,
        revision: int,
        *,
        keys_only: bool,
        keys_max: int,
        bytes_max: int = ANSWER_BYTES_MAX,
    ) -> tuple[bytes, int, bytes | None]:
        """Return the joined cached responses of adjacent blocks from `start` on. They have at most `bytes_max` bytes,
        unless the first response alone is larger.

        Returns:
            The serialized keys, their number, which is at most `keys_max`, and the key at which the cached responses
            end; None if they reach `end`.
        """
        answers: list[bytes] = []
        count = size = 0
        while (block := self._answered.get(start)) is not None and len(answers) < ANSWERS_MAX:
            is_inside = end is None or (block.end is not None and block.end <= end)
            if not is_inside or block.answered > revision or keys_only not in block.answers:
                break
            if count + block.count > keys_max:
                break
            size += len(block.answers[keys_only])
            if answers and size > bytes_max:
                break
            self._answered[start] = self._answered.pop(start)
            answers.append(block.answers[keys_only])
            count += block.count
            if block.end is None or block.end == end:
                return b"".join(answers), count, None
            start = block.end
        return b"".join(answers), count, start

    # --- writes -------------------------------------------------------------------------------------------------------

    def change(self, key: bytes, by: int, revision: int) -> None:
        """Update the block of a key that was created (`by` is 1), deleted (-1) or overwritten (0) at `revision`."""
        if not by and not self._answered:
            return
        block = self._around(key)
        if block is None:
            return
        if block.answers:
            self._drop_answers(block)
        if by:
            block.count += by
            block.entries += by > 0
            block.changed = revision
            assert block.count >= 0, f"{block.count} keys from {block.start!r} on"
            if not block.count:
                self._merge_empty(block)

    def _merge_empty(self, block: Block) -> None:
        """Merge an empty block with an empty block directly before it. Otherwise, empty blocks would accumulate where
        clients use keys as a queue, deleting the oldest keys and appending new ones.
        """
        position = bisect_left(self.starts, block.start)
        if position:
            before = self._blocks[self.starts[position - 1]]
            if not before.count and before.end == block.start:
                self._join(before, block)

    def _join(self, before: Block, block: Block) -> None:
        cached = [one.answers for one in (before, block) if one.count]
        answers = {
            keys_only: b"".join(one[keys_only] for one in cached)
            for keys_only in (False, True)
            if all(keys_only in one for one in cached)
        }
        self._remove(block)
        if before.answers:
            self._drop_answers(before)
        before.end = block.end
        before.count += block.count
        before.entries += block.entries
        before.changed = max(before.changed, block.changed)
        for keys_only, answer in answers.items():
            if len(answer) <= JOINED_BYTES_MAX:
                self.keep(before, answer, max(block.answered, before.changed), keys_only=keys_only)

    def _drop_answers(self, block: Block) -> None:
        self._answer_bytes -= sum(map(len, block.answers.values()))
        block.answers.clear()
        del self._answered[block.start]

    # --- order of blocks ----------------------------------------------------------------------------------------------

    def _around(self, key: bytes) -> Block | None:
        """Return the cached block whose range contains a key, or None if there is no such block."""
        position = bisect_right(self.starts, key)
        if not position:
            return None
        block = self._blocks[self.starts[position - 1]]
        return block if block.end is None or key < block.end else None

    def _add(self, block: Block) -> None:
        insort(self.starts, block.start)
        self._blocks[block.start] = block
        if not block.count:
            self._merge_empty(block)

    def _remove(self, block: Block) -> None:
        if block.answers:
            self._drop_answers(block)
        del self.starts[bisect_left(self.starts, block.start)]
        del self._blocks[block.start]
