"""Answers txns that only read, long ones in slices between other work, all at the revision at which they began."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache

from raftkv.pb import rpc_pb2
from raftkv.pb.encode_responses import result_head, txn_start
from raftkv.state.mvcc.commands import check_range, holds_now, succeeds
from raftkv.state.mvcc.reading import pinned, read_range, read_range_slices
from raftkv.state.mvcc.responses import PART_BYTES
from raftkv.state.mvcc.selection import SLICE_KEYS
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.work_limit import COMPARED_BYTES_MAX, Allowance


def read_txn_slices(store: Store, request: rpc_pb2.TxnRequest, *, slice_keys: int = SLICE_KEYS) -> Iterator[bytes]:
    """Yield the serialized response in pieces, some of them empty, with only `revision` in the header. Between two
    pieces, the caller may write, commit, or compact. An error can come after some pieces.

    Raises:
        Compacted, FutureRevision: a range that the txn reads has a revision that is compacted or does not exist yet, or
            a snapshot has replaced the state.
        InvalidArgument: the comparisons of the txn would read more than the work limit allows.
        ResourceExhausted: the response is too large.
    """
    revision = store.revision
    return pinned(store, revision, _pieces(store, request, revision, slice_keys))


def read_short_txn(store: Store, request: rpc_pb2.TxnRequest) -> bytes:
    """Like `read_txn_slices`, in one step, for a txn with a few single keys. It needs no pin and no limit of its size."""
    head, ranges = _branch(store, request, store.revision, succeeded=holds_now(store, request))
    parts = [head]
    for one in ranges:
        found = read_range(store, one)
        parts += (result_head("range", len(found)), found)
    return b"".join(parts)


def _branch(
    store: Store, request: rpc_pb2.TxnRequest, revision: int, *, succeeded: bool
) -> tuple[bytes, list[rpc_pb2.RangeRequest]]:
    """Return the serialized response without results, and the ranges to read."""
    ranges = [operation.request_range for operation in (request.success if succeeded else request.failure)[:]]
    for one in ranges:
        check_range(store, one, revision)
    store.operation_counts.txns += len(ranges) > 1
    return _without_results(revision, succeeded), ranges


@lru_cache(maxsize=2)
def _without_results(revision: int, succeeded: bool) -> bytes:
    return txn_start(revision, succeeded=succeeded)


def _pieces(store: Store, request: rpc_pb2.TxnRequest, revision: int, slice_keys: int) -> Iterator[bytes]:
    succeeded = yield from succeeds(store, request, Allowance(COMPARED_BYTES_MAX), revision)
    head, ranges = _branch(store, request, revision, succeeded=succeeded)
    with store.compactor.pinned(min([revision, *(one.revision for one in ranges if one.revision > 0)])):
        yield from _answers(store, ranges, revision, head, slice_keys)


def _answers(
    store: Store, ranges: Sequence[rpc_pb2.RangeRequest], revision: int, head: bytes, slice_keys: int
) -> Iterator[bytes]:
    allowance = Allowance()
    done, done_bytes = [head], 0
    for one in ranges:
        parts, pieces, size = list[bytes](), list[bytes](), 0
        for piece in read_range_slices(store, one, slice_keys=slice_keys, present=revision):
            if not allowance.has_room(len(piece)):
                allowance.check_answer()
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
