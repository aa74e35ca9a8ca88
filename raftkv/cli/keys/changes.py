"""Compares the rows of a file with the keys of a cluster, and prints the differences.

*Work* is the keys of queued jobs and schedules, and a *setting* is any other key (`raftkv.cli.keys.work`). A `Move`
decides which work is imported. A `Spool` is a sorted temporary file, and `Stored` reads the cluster. A *renewed* lease
is one that a process keeps alive, as for a lock.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final

from raftkv.cli.keys.moving import Move
from raftkv.cli.keys.rows import BadInput, Expiry, Row
from raftkv.cli.keys.spelling import json_field, shown
from raftkv.cli.keys.spool import Spool
from raftkv.cli.keys.stored import Stored
from raftkv.cli.keys.work import Recognizer, Work
from raftkv.client.ttl_leases import EARLY_EXPIRY_FRACTION
from raftkv.client.values import KeyValue
from raftkv.errors import PermissionDenied
from raftkv.pb.key_ranges import prefix_end

Change = tuple[bytes, int, bytes | None, Expiry | None, bytes | None, tuple[int, int] | None]
"""The fields of a `Row`, in which no value means a deletion, and two more: the present value (None: the key is new), and
for an undo or for work, the revision that the key must still have, with the lease that it gets.
"""

ABSENT: Final = (0, 0)
"""The condition of a change that must create its key."""
SCANNED_PER_ROW_MAX: Final = 10
"""If the file's keys lie between more than this many other keys each, they are read one by one."""
GETS_AT_ONCE: Final = 256
TTL_SLACK_S: Final = 2
SHOWN_BYTES_MAX: Final = 60


@dataclass(slots=True)
class Counts:
    """What happens to the keys. `left_out` counts those that stay as they are, although they might differ, and
    `left_out_work` the keys of queues and schedules among them.
    """

    created: int = 0
    changed: int = 0
    deleted: int = 0
    unchanged: int = 0
    left_out: int = 0
    left_out_work: int = 0

    @property
    def total(self) -> int:
        return self.created + self.changed + self.deleted + self.unchanged + self.left_out

    def leave_out_work(self, count: int = 1) -> None:
        self.left_out += count
        self.left_out_work += count

    def __str__(self) -> str:
        text = f"{self.created:,} created, {self.changed:,} changed, {self.deleted:,} deleted"
        text += f", {self.unchanged:,} unchanged"
        if self.left_out:
            text += f", {self.left_out:,} left out"
        if self.left_out_work:
            text += f" ({self.left_out_work:,} of queues and schedules)"
        return text


def changes_of(
    rows: Spool[Row], prefix: bytes, stored: Stored, pruned: bytes | None, counts: Counts, move: Move
) -> Iterator[Change]:
    """Yield the changes that give the cluster the settings in these rows, with `prefix` before each key.

    Other keys that begin with `pruned` are deleted, unless it is None. Keys of renewed leases stay, because no export
    has them. Stored work stays as it is. The work in the rows is added to `move`; its lacking keys are not counted yet.

    Raises:
        BadInput: a key is empty, or has two values.
        RequestError
    """
    work_in_file, work_in_store = Recognizer().work_of, stored.recognizer().work_of

    def lacking(item: KeyValue) -> Iterator[Change]:
        if work_in_store(item.key, item.value):
            counts.leave_out_work()
        elif stored.is_renewed(item):
            counts.left_out += 1
        else:
            counts.deleted += 1
            yield item.key, 0, None, None, item.value, None

    if not rows:
        return
    if not prefix + rows.bounds[0]:
        raise BadInput(next(iter(rows))[1], "a key is empty")
    items = stored.current_keys(pruned, prefix_end(pruned)) if pruned is not None else _stored_at(rows, prefix, stored)
    item = next(items, None)
    previous: Row | None = None
    for row in rows:
        name, line, value, expiry = row
        if previous is not None and name == previous[0]:
            _check_repetition(previous, row)
            continue
        previous, key = row, prefix + name
        while item is not None and item.key < key:
            if pruned is not None:
                yield from lacking(item)
            item = next(items, None)
        old = item if item is not None and item.key == key else None
        if value is None:
            counts.left_out += 1
        elif work := work_in_file(key, value):
            move.add(key, value, work, exists=old is not None)
            if old is not None and old.value == value:
                counts.unchanged += 1
                move.unchanged_count += 1
            elif old is not None:
                counts.leave_out_work()
        elif old is None:
            counts.created += 1
            yield key, line, value, expiry, None, None
        elif old.value == value and (_has_expiry(old, expiry, stored) if expiry else not old.lease):
            counts.unchanged += 1
        elif work_in_store(key, old.value):
            counts.leave_out_work()
        else:
            counts.changed += 1
            yield key, line, value, expiry, old.value, None
        if old is not None:
            item = next(items, None)
    while pruned is not None and item is not None:
        yield from lacking(item)
        item = next(items, None)


def changes_of_work(rows: Spool[Row], prefix: bytes, chosen: dict[bytes, Work]) -> Iterator[Change]:
    """Yield the changes that create the chosen keys, on the condition that they still do not exist."""
    previous = None
    for name, line, value, expiry in rows if chosen else ():
        if name != previous and prefix + name in chosen:
            yield prefix + name, line, value, expiry, None, ABSENT
        previous = name


def _check_repetition(first: Row, second: Row) -> None:
    if first[2:] != second[2:]:
        place = f" in line {first[1]}" if first[1] else ""
        raise BadInput(second[1], f"the key {shown(first[0][:200])} already has another value{place}")


def _has_expiry(item: KeyValue, expiry: Expiry, stored: Stored) -> bool:
    """Return whether the key's lease has had this TTL left at some time, so that a repeated import writes nothing."""
    if not item.lease:
        return False
    # Keys share leases, so a lease can be shorter than the requested TTL by the fraction `EARLY_EXPIRY_FRACTION`.
    return stored.remaining_s(item) - TTL_SLACK_S <= expiry[0] <= stored.granted_s(item) / (1 - EARLY_EXPIRY_FRACTION)


def _stored_at(rows: Spool[Row], prefix: bytes, stored: Stored) -> Iterator[KeyValue]:
    """Return the existing keys of the rows in order, perhaps with others between them."""
    first, last = rows.bounds
    start, end = prefix + first, prefix + last + b"\0"
    try:
        is_dense = len(rows) > GETS_AT_ONCE and stored.kv.count(start, end) <= SCANNED_PER_ROW_MAX * len(rows)
    except PermissionDenied:  # The user might still be allowed to read each key of the file.
        is_dense = False
    return stored.current_keys(start, end) if is_dense else _one_by_one(rows, prefix, stored)


def _one_by_one(rows: Iterable[Row], prefix: bytes, stored: Stored) -> Iterator[KeyValue]:
    keys = (prefix + row[0] for row in rows)
    while some := list(islice(keys, GETS_AT_ONCE)):
        items = [item for item in stored.kv.get_many(some).values() if item is not None]
        stored.look_up(items)
        yield from items


def print_differences(changes: Iterable[Change]) -> None:
    """Print a line for each change, which begins with +, ~ or -."""
    for key, _, value, expiry, old, _ in changes:
        if value is None:
            line = f"- {shown(key)} = {_excerpt(old or b'')}"
        elif old is None:
            line = f"+ {shown(key)} = {_excerpt(value)}"
        elif old == value:
            line = f"~ {shown(key)} = {_excerpt(value)}{'' if expiry else ' (another expiry)'}"
        else:
            same = next((at for at, (a, b) in enumerate(zip(old, value, strict=False)) if a != b), None)
            start = max(0, (min(len(old), len(value)) if same is None else same) - SHOWN_BYTES_MAX // 2)
            line = f"~ {shown(key)} = {_excerpt(value, start)} (was {_excerpt(old, start)})"
        sys.stdout.buffer.write(f"{line}{f' (TTL {expiry[0]} s)' if expiry else ''}\n".encode())
    sys.stdout.flush()


def print_with_differences(summary: str, changes: Iterable[Change]) -> None:
    """Print the JSON object `summary` with the additional field `differences`."""
    out, comma = sys.stdout.buffer, ""
    out.write(f'{summary[:-1]}, "differences": ['.encode())
    for key, _, value, expiry, old, _ in changes:
        named = (("key", key), ("value", value), ("old", old))
        fields = [json_field(name, data) for name, data in named if data is not None]
        fields += [f'"ttl": {expiry[0]}'] if expiry else []
        out.write(f"{comma}{{{', '.join(fields)}}}".encode())
        comma = ", "
    out.write(b"]}\n")


def _excerpt(value: bytes, start: int = 0) -> str:
    start = start if len(value) > SHOWN_BYTES_MAX else 0
    end = start + SHOWN_BYTES_MAX
    return ("..." if start else "") + shown(value[start:end]) + ("..." if len(value) > end else "")
