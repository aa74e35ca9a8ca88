"""Commands that do the work of several requests of etcd's API. Watches see ordinary puts and deletions.

A lock is a *queue* of keys, one for each contender. In a read-write lock, each is a *reader* or a *writer*
(`raftkv.pb.key_queue_requests`). The value of a counter is a number between a `head` and a `tail` (`IncrementRequest`
in store.proto).
"""

from __future__ import annotations

import re
from typing import Final

from raftkv.errors import LEASE_NOT_FOUND, NotFound
from raftkv.pb import mvcc_pb2, rpc_pb2, store_pb2
from raftkv.pb.key_queue_requests import LEASE_NAME_BYTES_MAX, end_of, is_contender, is_shared, key_of
from raftkv.state.lease import commands as lease_commands
from raftkv.state.mvcc import commands
from raftkv.state.mvcc.schema import KEY_BYTES_MAX, VERSION
from raftkv.state.mvcc.selection import select_slice
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.writer_candidates import Candidates
from raftkv.state.replicated_limits import DIGITS_MAX, OTHER_FIELDS_BYTES_MAX, VALUE_BYTES_MAX

_NUMBER: Final = re.compile(rb"-?[0-9]{1,%d}" % DIGITS_MAX)
"""`int` accepts more, but its limits depend on the interpreter, and all members must agree."""
COUNTED_KEYS_MAX: Final = 64
"""A queue that takes reading more keys is not counted while an entry is applied. Its client reads it instead."""
CANDIDATES_MAX: Final = 256
"""The entry of a reader reads at most this many other keys, and leaves the rest to later readers. Each KiB of their
values counts as a further key.
"""


def increment(store: Store, request: store_pb2.IncrementRequest) -> store_pb2.IncrementResponse:
    """Add to the number in a value.

    Raises:
        NotFound, InvalidArgument: see `commands.put`.
    """
    response = store_pb2.IncrementResponse()
    packed = store.latest(request.key)
    if packed is not None:
        stored = store.value(packed)
        is_large = len(stored) > len(request.key) + VALUE_BYTES_MAX + OTHER_FIELDS_BYTES_MAX
        old = mvcc_pb2.KeyValue.FromString(b"" if is_large else stored)
    elif request.creates:
        old = mvcc_pb2.KeyValue(value=request.head_min + b"0" + request.tail, lease=request.lease_if_new)
    else:
        response.result = response.MISSING
        return response
    number = _number_in(old.value, request)
    if number is None:
        response.result = response.OTHER_VALUE
    elif not _is_allowed(number + request.by, request):
        response.result = response.OUT_OF_BOUNDS
    else:
        value = b"%b%d%b" % (old.value[: len(request.head_min)], number + request.by, request.tail)
        put = rpc_pb2.PutRequest(key=request.key, value=value, lease=request.lease or old.lease)
        commands.put(store, put, wanted=False)
        response.value, response.version = value, old.version + 1
    return response


def _number_in(value: bytes, request: store_pb2.IncrementRequest) -> int | None:
    start, end = len(request.head_min), len(value) - len(request.tail)
    is_framed = request.head_min <= value[:start] <= request.head_max and value.endswith(request.tail)
    found = _NUMBER.fullmatch(value, start, end) if is_framed and len(value) <= VALUE_BYTES_MAX else None
    return None if found is None else int(found[0])


def _is_allowed(number: int, request: store_pb2.IncrementRequest) -> bool:
    is_too_low = request.HasField("least") and number < request.least
    return not is_too_low and not (request.HasField("most") and number > request.most)


def lock(store: Store, request: store_pb2.LockRequest) -> store_pb2.LockResponse:
    """Grant a lease and create its key in a queue, unless they exist, or revoke this lease.

    Raises:
        NotFound: the key needs a lease that neither exists nor is to be granted.
    """
    lease_id = request.lease
    key, lease = key_of(request.prefix, lease_id), store.leases.get(lease_id)
    if request.leaves:
        created = _created_on(store, key, lease_id)
        if lease is not None:
            lease_commands.end(store, lease)
        return store_pb2.LockResponse(create_revision=created)
    if lease is None:
        if request.grant_ttl <= 0:
            raise NotFound(LEASE_NOT_FOUND)
        lease = lease_commands.begin(store, lease_id, request.grant_ttl)
    if store.latest(key) is not None:
        return store_pb2.LockResponse(ttl=lease.ttl_s)
    store.put(key, request.value, lease_id)
    return store_pb2.LockResponse(create_revision=store.end_write(), ttl=lease.ttl_s)


def queue_length(store: Store, request: store_pb2.LockRequest, created: int) -> int:
    """Return `LockResponse.key_count`. It depends on this node's caches, so `sessions` must not store it."""
    prefix, orders = request.prefix, store.derived.creation_orders
    if not created or _created_on(store, key_of(prefix, request.lease), request.lease) != created:
        return 0  # The response to a repeated request can name a key that was deleted since.
    if count := orders.child_count(prefix):
        return count
    piece, rest = select_slice(store, prefix, end_of(prefix), store.revision, COUNTED_KEYS_MAX)
    return orders.count_children(prefix, piece.keys) if rest is None else 0


def is_behind_writer(store: Store, request: store_pb2.LockRequest, created: int) -> bool | None:
    """Return `LockResponse.is_behind_writer`. Like `queue_length`, it depends on this node's caches."""
    prefix = request.prefix
    if not is_shared(request.value) or len(prefix) + LEASE_NAME_BYTES_MAX > KEY_BYTES_MAX:
        return None
    if not created or _created_on(store, key_of(prefix, request.lease), request.lease) != created:
        return None
    cache, candidates = store.derived.writer_candidates, _candidates(store, prefix)
    if candidates is None:
        return None
    work = 0
    while candidates and work < CANDIDATES_MAX:
        key = next(reversed(candidates))
        packed = store.latest(key)
        if packed is not None and not candidates[key]:
            stored = store.value(packed)
            item = mvcc_pb2.KeyValue.FromString(stored)
            candidates[key] = is_contender(prefix, item) and not is_shared(item.value)
            work += len(stored) // 1024
        if packed is not None and candidates[key]:
            is_earlier = VERSION.unpack(packed)[2] < created  # A repeated request can find a later writer.
            return True if is_earlier else None
        cache.remove(key)
        work += 1
        if candidates and store.disk_waits.must_stop():
            break
    return None if candidates else False


def _candidates(store: Store, prefix: bytes) -> Candidates | None:
    """Return the possible writers of a queue; None if it is long, and `mvcc.creation_order` has not cached its keys."""
    cache = store.derived.writer_candidates
    if (candidates := cache.find(prefix)) is not None:
        return candidates
    if (order := store.derived.creation_orders.find((prefix, end_of(prefix)))) is not None:
        return cache.add(prefix, order)
    piece, rest = select_slice(store, prefix, end_of(prefix), store.revision, CANDIDATES_MAX)
    return cache.add(prefix, piece.keys) if rest is None else None


def _created_on(store: Store, key: bytes, lease_id: int) -> int:
    """Return the create revision of a key; 0 unless it is attached to this lease."""
    if (packed := store.latest(key)) is None:
        return 0
    _, _, created, _, lease, _ = VERSION.unpack(packed)
    return int(created) if lease == lease_id else 0
