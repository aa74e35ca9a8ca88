"""Answers txns that only read, long ones in slices between other work, all at the revision at which they began.

A *slice* is a bounded number of keys. A revision is *pinned* while it is read, so that compaction keeps its records.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Final, cast

from raftkv.errors import Outcome, ResourceExhausted
from raftkv.pb import rpc_pb2
from raftkv.pb.encode_responses import result_head, txn_start
from raftkv.pb.txns import Txn
from raftkv.state.mvcc.commands import check_range
from raftkv.state.mvcc.comparisons import all_hold, holds
from raftkv.state.mvcc.reading import pinned, read_range_slices, read_short_range
from raftkv.state.mvcc.responses import PART_BYTES
from raftkv.state.mvcc.selection import SLICE_KEYS
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import WorkLimit
from raftkv.state.replicated_limits import BYTES_MAX, COMPARED_BYTES_MAX

TOO_LARGE: Final = (
    f"raftkv: the ranges of the txn return more than {BYTES_MAX >> 20} MiB; read them in separate requests"
)


def read_txn_slices(store: Store, txn: Txn, *, slice_keys: int = SLICE_KEYS) -> Iterator[bytes]:
    """Yield the serialized response in pieces, some of them empty, with only `revision` in the header. Between two
    pieces, the caller may write, commit, or compact. An error can come after some pieces.

    Raises:
        Compacted, FutureRevision: a range that the txn reads has a revision that is compacted or does not exist yet, or
            a snapshot has replaced the state.
        InvalidArgument: the comparisons of the txn would read more than the work limit allows.
        ResourceExhausted: the response is too large.
    """
    revision = store.revision
    return pinned(store, revision, _pieces(store, txn, revision, slice_keys, WorkLimit(COMPARED_BYTES_MAX)))


def read_short_txn(store: Store, txn: Txn) -> bytes | None:
    """Like `read_txn_slices`, in one step, for a txn with a few reads. Returns None if it compares a range, or reads a
    long one.
    """
    if txn.read_ranges and (store.disk_waits.must_stop() or any(compare.range_end for compare in txn.compares)):
        return None
    succeeded = all(holds(store, compare, None, store.latest(compare.key)) for compare in txn.compares)
    head, ranges = _branch(store, txn, store.revision, succeeded=succeeded)
    parts = [head]
    for one in ranges:
        found = read_short_range(store, one)
        if found is None:
            return None
        parts += (result_head("range", len(found)), found)
    return b"".join(parts)


def _branch(store: Store, txn: Txn, revision: int, *, succeeded: bool) -> tuple[bytes, list[rpc_pb2.RangeRequest]]:
    """Return the serialized response without results, and the ranges to read."""
    ranges = cast("list[rpc_pb2.RangeRequest]", txn.success if succeeded else txn.failure)
    for one in ranges:
        check_range(store, one, revision)
    store.operation_counts.txns += len(ranges) > 1
    return _without_results(revision, succeeded), ranges


@lru_cache(maxsize=2)
def _without_results(revision: int, succeeded: bool) -> bytes:
    return txn_start(revision, succeeded=succeeded)


def _pieces(store: Store, txn: Txn, revision: int, slice_keys: int, work: WorkLimit) -> Iterator[bytes]:
    succeeded = yield from all_hold(store, txn.compares, work, revision)
    head, ranges = _branch(store, txn, revision, succeeded=succeeded)
    with store.compactor.pinned(min([revision, *(one.revision for one in ranges if one.revision > 0)])):
        yield from _answers(store, ranges, revision, head, slice_keys)


def _answers(
    store: Store, ranges: Sequence[rpc_pb2.RangeRequest], revision: int, head: bytes, slice_keys: int
) -> Iterator[bytes]:
    limit = WorkLimit()
    done, done_bytes = [head], 0
    for one in ranges:
        parts, pieces, size = list[bytes](), list[bytes](), 0
        for piece in read_range_slices(store, one, slice_keys=slice_keys, present=revision):
            if not limit.has_room(len(piece)):
                raise ResourceExhausted(TOO_LARGE, outcome=Outcome.NOT_APPLIED)
            pieces.append(piece)
            size += len(piece)
            if size >= PART_BYTES:
                parts.append(b"".join(pieces))
                pieces, size = [], 0
            if one.range_end:
                yield b""
        parts.append(b"".join(pieces))
        done.append(result_head("range", sum(map(len, parts))))
        done_bytes += size
        if len(parts) > 1 or done_bytes >= PART_BYTES or len(done) >= slice_keys:
            yield b"".join(done)
            yield from parts
            done, done_bytes = [], 0
        else:
            done += parts
    yield b"".join(done)
