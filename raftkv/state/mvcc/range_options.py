"""Interprets the options of a range request (sorting, filters, `keys_only`), for `reading` and `short_ranges`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import lru_cache
from operator import itemgetter
from typing import Final

from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.state.mvcc.schema import VERSION, VERSION_COUNT
from raftkv.state.mvcc.selection import Found

RangeRequest = rpc_pb2.RangeRequest

NONE: Final = RangeRequest.NONE
ASCEND: Final = RangeRequest.ASCEND
DESCEND: Final = RangeRequest.DESCEND
KEY: Final = RangeRequest.KEY
CREATE: Final = RangeRequest.CREATE
VALUE: Final = RangeRequest.VALUE

RANK_OF_VERSION: Final[dict[int, Callable[[bytes], bytes]]] = {
    RangeRequest.MOD: itemgetter(slice(0, 8)),
    CREATE: itemgetter(slice(16, 24)),
    RangeRequest.VERSION: itemgetter(VERSION_COUNT),
}
"""The part of a packed `VERSION` to sort by, for each target. Big-endian numbers sort like their bytes."""
OLDEST_KEYS_MAX: Final = 500
"""A request that `is_search_by_creation` returns at most this many keys, because it runs without a pause."""

_unpack_version = VERSION.unpack


def is_sorted(request: RangeRequest) -> bool:
    """Return whether the request asks for another order than that of the index."""
    return request.sort_target != KEY or request.sort_order not in (NONE, ASCEND)


def is_search_by_creation(request: RangeRequest) -> bool:
    """Return whether the request asks for the oldest keys or the newest key, as waiters for a lock do."""
    return (
        request.sort_target == CREATE
        and 1 <= request.limit <= (OLDEST_KEYS_MAX if request.sort_order == ASCEND else 1)
        and request.sort_order != NONE
        and request.range_end > request.key
        and not (request.revision or request.count_only)
        and not (request.min_create_revision or request.min_mod_revision or request.max_mod_revision)
    )


def filter_of(request: RangeRequest) -> Callable[[Found], bool] | None:
    """Return a function that checks a key against the request's revision limits; None if all are 0 (no limit)."""
    min_mod, max_mod = request.min_mod_revision, request.max_mod_revision
    min_create, max_create = request.min_create_revision, request.max_create_revision
    if not (min_mod or max_mod or min_create or max_create):
        return None

    def is_match(found: Found) -> bool:
        mod, _, create, _, _, _ = _unpack_version(found[1])
        return (
            (not max_mod or mod <= max_mod)
            and (not min_mod or mod >= min_mod)
            and (not max_create or create <= max_create)
            and (not min_create or create >= min_create)
        )

    return is_match


def without_values(found: Iterable[Found]) -> list[bytes]:
    """Return the serialized KeyValues for `keys_only`."""
    message = mvcc_pb2.KeyValue()
    serialize = message.SerializeToString
    encoded = []
    for key, packed in found:
        message.key = key
        message.mod_revision, _, message.create_revision, message.version, message.lease, _ = _unpack_version(packed)
        encoded.append(serialize())
    return encoded


@lru_cache(maxsize=64)
def summary(revision: int, count: int, *, more: bool = False) -> bytes:
    """Return a serialized RangeResponse without its keys."""
    return rpc_pb2.RangeResponse(header={"revision": revision}, more=more, count=count).SerializeToString()
