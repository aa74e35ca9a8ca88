"""Keeps more tuples than fit into memory, in a temporary file without a name."""

from __future__ import annotations

import heapq
import marshal
import os
import tempfile
from collections.abc import Iterable, Iterator
from itertools import chain, pairwise
from operator import itemgetter
from typing import Any, Final, Generic, Self, TypeVar

Item = TypeVar("Item", bound=tuple[Any, ...])

RUN_BYTES: Final = 24 << 20
"""Memory for the items that are sorted together, and form one *run*."""
BLOCK_BYTES: Final = 128 << 10
"""Memory for the items that are read together. Merging needs one block of each run."""
ITEM_BYTES: Final = 200
"""Memory of a tuple and its objects, without their content."""
_key = itemgetter(0)


class Spool(Generic[Item]):
    """An external merge sort. Iterating returns the tuples sorted by key, and equal keys in the order of their addition.

    Field 0 of a tuple is its key. Field 2, and field 4 if there is one, are values, whose size counts for the memory.
    """

    def __init__(self, run_bytes: int = RUN_BYTES) -> None:
        self._run_bytes = run_bytes
        self._file = tempfile.TemporaryFile(prefix="raftkv-")  # noqa: SIM115
        self._runs: list[list[tuple[int, int]]] = []
        """The offset and the size of each block of each run."""
        self._bounds: list[tuple[bytes, bytes]] = []
        """The first and the last key of each run."""
        self._count = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._file.close()

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Item]:
        runs = [chain.from_iterable(map(self._block, run)) for run in self._runs]
        is_sorted = all(earlier[1] < later[0] for earlier, later in pairwise(self._bounds))
        return chain.from_iterable(runs) if is_sorted else iter(heapq.merge(*runs, key=_key))

    @property
    def bounds(self) -> tuple[bytes, bytes]:
        """The first and the last key. The spool must not be empty."""
        return min(first for first, _ in self._bounds), max(last for _, last in self._bounds)

    def extend(self, items: Iterable[Item]) -> None:
        """Add items in any order."""
        run: list[Item] = []
        size = 0
        for item in items:
            run.append(item)
            size += ITEM_BYTES + len(item[0]) + len(item[2] or b"") + (len(item) > 4 and len(item[4] or b""))
            if size >= self._run_bytes:
                self._write(run, size)
                run, size = [], 0
        if run:
            self._write(run, size)

    def _write(self, run: list[Item], size: int) -> None:
        run.sort(key=_key)
        step = max(1, len(run) * BLOCK_BYTES // size)
        blocks = (marshal.dumps(run[at : at + step]) for at in range(0, len(run), step))
        try:
            self._file.seek(0, os.SEEK_END)
            self._runs.append([(self._file.tell(), self._file.write(block)) for block in blocks])
            self._file.flush()
        except OSError as error:
            raise OSError(error.errno, error.strerror, f"a temporary file in {tempfile.gettempdir()}") from None
        self._bounds.append((run[0][0], run[-1][0]))
        self._count += len(run)

    def _block(self, place: tuple[int, int]) -> list[Item]:
        offset, size = place
        self._file.seek(offset)
        block: list[Item] = marshal.loads(self._file.read(size))  # noqa: S302  # Our own file.
        return block
