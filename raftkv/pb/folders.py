"""Lists one level of keys, like the files and folders of a directory, for `raftkv ls` and the web page. No I/O.

    listing = Listing(b"app/")
    while (request := listing.next_request()) is not None:
        for entry in listing.got(send(request)):
            print(entry.name, entry.keys)

Small folders are counted in the pages of keys that are read. A folder that goes on after a page is counted by the
server and skipped, so a line costs a few requests at most, however many keys it stands for.

A server counts all keys in a requested range, even if it returns few. A request therefore covers only the keys that
begin like the last two entries, and its range is widened when these are used up.

Each request reads the current revision, so a compaction cannot end a listing.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from raftkv.pb.key_ranges import WHOLE_END, prefix_end
from raftkv.pb.rpc_pb2 import RangeRequest, RangeResponse

SEPARATOR: Final = b"/"
KEYS_PER_ENTRY: Final = 32
"""A page has this many keys for each entry in the previous page. Reading them costs about as much as a request."""
PAGE_KEYS_MAX: Final = 2000


@dataclass(slots=True)
class Entry:
    """A key or a folder.

    Attributes:
        name: the whole key, or the prefix of the folder's keys, which ends with `/`.
        is_folder: False for a key, also for one that ends with `/` and is the listed prefix itself.
        keys: number of keys in the folder, at any depth; 1 for a key.
    """

    name: bytes
    is_folder: bool
    keys: int = 1


class Listing:
    """Decides which ranges to request for the entries that begin with `prefix`. The caller can stop at any time."""

    def __init__(self, prefix: bytes, *, after: bytes = b"") -> None:
        """`after` is the name of an entry of an earlier listing of this prefix, after which this one continues."""
        self._prefix = prefix
        self._start: bytes | None = prefix or b"\0"
        self._stem = prefix
        """The next page has only keys that begin with this."""
        self._step = 1
        self._limit = KEYS_PER_ENTRY
        self._last_name = prefix
        self._unfinished: Entry | None = None
        if after and after.startswith(prefix):
            self._skip(self._entry_of(after))

    def next_request(self) -> RangeRequest | None:
        """Return the next request, or None at the end."""
        if self._start is None:
            return None
        if self._unfinished is not None:
            return RangeRequest(key=self._start, range_end=prefix_end(self._unfinished.name), count_only=True)
        return RangeRequest(key=self._start, range_end=prefix_end(self._stem), limit=self._limit, keys_only=True)

    def got(self, response: RangeResponse) -> list[Entry]:
        """Take the response to the last request, and return the entries that it completes, in the order of keys."""
        if self._unfinished is not None:
            folder, self._unfinished = self._unfinished, None
            folder.keys += response.count
            self._skip(folder)
            return [folder]
        entries: list[Entry] = []
        for kv in response.kvs:
            if entries and entries[-1].is_folder and kv.key.startswith(entries[-1].name):
                entries[-1].keys += 1
            else:
                entries.append(self._entry_of(kv.key))
        if not (response.more and entries):
            self._last_name = entries[-1].name if entries else self._last_name
            self._continue_at(prefix_end(self._stem))
            return entries
        last = entries[-1]
        first_name = entries[0].name if len(entries) > 1 else self._last_name
        self._stem, self._step, self._last_name = _common_prefix(first_name, last.name), 1, last.name
        self._limit = min(KEYS_PER_ENTRY * len(entries), PAGE_KEYS_MAX)
        self._start = response.kvs[-1].key + b"\0"
        if last.is_folder:
            self._unfinished = entries.pop()
        return entries

    def _entry_of(self, key: bytes) -> Entry:
        end = key.find(SEPARATOR, len(self._prefix))
        return Entry(key, is_folder=False) if end < 0 else Entry(key[: end + 1], is_folder=True)

    def _skip(self, entry: Entry) -> None:
        self._continue_at(prefix_end(entry.name) if entry.is_folder else entry.name + b"\0")

    def _continue_at(self, start: bytes) -> None:
        """Begin the next page at `start`, and shorten the stem until keys from there on can begin with it."""
        if start == WHOLE_END or not start.startswith(self._prefix):
            self._start = None
            return
        self._start = start
        while not start.startswith(self._stem):
            self._stem = self._stem[: max(len(self._prefix), len(self._stem) - self._step)]
            self._step *= 2


def _common_prefix(one: bytes, other: bytes) -> bytes:
    differing = (at for at, (left, right) in enumerate(zip(one, other, strict=False)) if left != right)
    return one[: next(differing, len(other))]
