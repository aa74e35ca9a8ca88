"""Lists locks, semaphores and elections, and releases them by force, for `raftkv locks` and a node's web page.

Holders and waiters are the *contenders* of a lock; the helpers here also call them its members. A *reader* holds or
waits for a shared lock. The search skips the leases whose keys a full store may evict (`EVICTABLE_LEASES`).
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import takewhile
from operator import attrgetter
from typing import Final, Literal

from raftkv.client import calls
from raftkv.client.coordination import lease_calls
from raftkv.client.coordination.signatures import Signature, leader_key
from raftkv.client.pages import Pages
from raftkv.client.sending import Requester, Sender
from raftkv.client.values import KeyValue, RangeResult
from raftkv.errors import Compacted, NotFound, PermissionDenied
from raftkv.net.namespace import possible_namespaces
from raftkv.pb import key_queue_requests as requests
from raftkv.pb import rpc_pb2
from raftkv.pb.evictable import EVICTABLE_LEASES
from raftkv.pb.key_queue_requests import is_shared

READS_AT_ONCE: Final = 32
VALUE_BYTES_MAX: Final = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class ContenderInfo:
    """A holder or a waiter. It has a process and times only if its key stores them, as a *signature* (`signatures.py`).

    Attributes:
        process: host name and process ID.
        since: when it began to hold or to wait, by the clock of its host.
        duration_s: the time since then, by the local clock.
        lease: the ID of its lease, in hexadecimal.
        value: the beginning of a candidate's value.
        is_shared: whether it is a reader.
    """

    process: str | None
    since: datetime | None
    duration_s: float | None
    lease: str
    fencing_token: int
    value: str | None
    is_shared: bool


@dataclass(frozen=True, slots=True, kw_only=True)
class LockInfo:
    """A lock, semaphore or election. `holders` and `waiters` are in order, and can be cut off: `holding` and `waiting`
    count all.

    A lock is "shared" while readers hold it, and `slots` is then their number. A semaphore has the highest number of
    slots that one of its holders uses.
    """

    name: str
    kind: Literal["lock", "shared", "semaphore", "election"]
    slots: int
    holders: list[ContenderInfo]
    waiters: list[ContenderInfo]
    holding: int
    waiting: int


async def find_locks(sender: Sender, prefix: bytes = b"") -> dict[bytes, list[KeyValue] | None]:
    """Return the names of all locks that are in use, in order, each with its keys for `describe` if the search has shown
    them all. With a prefix or in a namespace, this reads its keys, and otherwise the keys of all leases.
    """
    found: dict[bytes, list[KeyValue] | None] = {}
    if prefix or sender.access.namespace is not None:
        pages = Pages(calls.range_request(prefix=prefix))
        while (request := pages.next_page()) is not None:
            found |= _locks_in(pages.got(await sender.send(request, None)))
            pages.revision = 0  # A compaction must not end the search.
    else:
        leases = [lease for lease in await sender.send(lease_calls.leases(), None) if lease not in EVICTABLE_LEASES]
        for first in range(0, len(leases), READS_AT_ONCE):
            part = leases[first : first + READS_AT_ONCE]
            for lease, keys in [(lease, sender.begin(lease_calls.keys(lease), sender.timeout)) for lease in part]:
                names = [requests.name_of(key, lease) for key in await keys]
                found |= {name: None for name in names if name is not None}
    return {name: found[name] for name in sorted(found)}


def _locks_in(page: Sequence[KeyValue]) -> dict[bytes, list[KeyValue] | None]:
    """Like `find_locks`, for one page. A lock at its border might continue elsewhere, and large values are not kept."""
    queues: dict[bytes, list[KeyValue]] = {}
    for item in page:
        if (name := requests.name_of(item.key, item.lease)) is not None:
            queues.setdefault(name, []).append(item)
    found: dict[bytes, list[KeyValue] | None] = {}
    for name, items in queues.items():
        prefix = requests.prefix_of(name)
        is_whole = page[0].key < prefix and requests.end_of(prefix) <= page[-1].key
        is_small = all(len(item.value) <= VALUE_BYTES_MAX for item in items)
        found[name] = sorted(items, key=attrgetter("create_revision")) if is_whole and is_small else None
    return found


async def read_lock(sender: Requester, name: bytes, *, members_max: int | None = None) -> LockInfo | None:
    """Describe a lock with its first `members_max` holders, and as many waiters; None if it has no contenders."""
    items, count = await _current_members(sender, name, None if members_max is None else 1 + members_max)
    if items and len(items) < count and (is_shared(items[0].value) or _first_slots(items)):
        items, count = await _current_members(sender, name, None)  # Later contenders can be holders, too.
    return await describe(sender, name, items, count, members_max) if items else None


async def describe(
    sender: Requester, name: bytes, items: list[KeyValue], count: int, members_max: int | None = None
) -> LockInfo:
    """Like `read_lock`, given the first of the `count` keys in its queue, which include all holders."""
    readers = len(list(takewhile(lambda item: is_shared(item.value), items)))
    first_slots = _first_slots(items)
    signatures = [Signature.parse(item.value) for item in items]
    members = [_member(item, signature) for item, signature in zip(items, signatures, strict=True)]
    if signatures[0] is None and (leader := await _leader(sender, name, items[0].lease)) is not None:
        members[0] = replace(_member(items[0], leader), value=members[0].value or "")
    # Each contender of a semaphore enters by its own number of slots, so a holder can come after a waiter.
    limits = [readers or (one.slots if one else first_slots) or 1 for one in signatures]
    held = [position for position, limit in enumerate(limits) if position < limit]
    waiters = [members[position] for position, limit in enumerate(limits) if position >= limit]
    kind: Literal["lock", "shared", "semaphore"] = "shared" if readers else "semaphore" if first_slots else "lock"
    return LockInfo(
        name=name.decode(errors="backslashreplace"),
        kind="election" if members[0].value is not None else kind,
        slots=max(limits[position] for position in held),
        holders=[members[position] for position in held[:members_max]],
        waiters=waiters[:members_max],
        holding=len(held),
        waiting=count - len(held),
    )


def _first_slots(items: list[KeyValue]) -> int:
    """Return the slots of the first contender that records any; 0 unless this is a semaphore."""
    signatures = (Signature.parse(item.value) for item in items)
    return next((one.slots for one in signatures if one is not None and one.slots), 0)


async def count_members(sender: Requester, name: bytes) -> int:
    """Return the number of holders and waiters of a lock. Other keys below its name do not count."""
    _, count = await _current_members(sender, name, 0)
    return count


async def release(sender: Requester, name: bytes, holder: ContenderInfo) -> bool:
    """Delete the key of a holder. Returns False if it has left already, so that its successor is never affected.

    etcd's Go client does not watch its key, only its lease. The lease of a holder without a signature is therefore
    revoked, too, unless it has other keys. `sender` must have no namespace, which would hide some of them.
    """
    lease = int(holder.lease, 16)
    key = requests.key_of(requests.prefix_of(name), lease)
    if not (await sender.send(calls.txn(requests.leave(key, holder.fencing_token, lease=lease)), None)).succeeded:
        return False
    with suppress(NotFound, PermissionDenied):  # The holder has revoked it, or it has keys of other users.
        if holder.process is None and not await sender.send(lease_calls.keys(lease), None):
            await sender.send(lease_calls.revoke(lease), None)
    return True


async def _current_members(sender: Requester, name: bytes, members_max: int | None) -> tuple[list[KeyValue], int]:
    while True:
        with suppress(Compacted):
            return await _members(sender, requests.prefix_of(name), members_max)


async def _members(sender: Requester, prefix: bytes, members_max: int | None) -> tuple[list[KeyValue], int]:
    """Return the first contenders with their values, and the number of all contenders, at one revision."""
    search = requests.all_contenders(prefix)
    request, revision = next(search), 0
    try:
        while True:
            page = await sender.send(calls.range_page(request), None)
            revision = revision or page.revision
            request = search.send((revision, page.items))
    except StopIteration as end:
        members = sorted(end.value, key=attrgetter("create_revision"))
    reads = [
        rpc_pb2.RequestOp(request_range=calls.get_request(one.key, revision=revision)) for one in members[:members_max]
    ]
    items: list[KeyValue] = []
    for first in range(0, len(reads), READS_AT_ONCE):
        done = await sender.send(calls.txn(rpc_pb2.TxnRequest(success=reads[first : first + READS_AT_ONCE])), None)
        items += [item for found in done.responses if isinstance(found, RangeResult) for item in found.items]
    return items, len(members)


async def _leader(sender: Requester, name: bytes, lease: int) -> Signature | None:
    for namespace in possible_namespaces(name):
        with suppress(PermissionDenied):
            if (item := await sender.send(calls.get(namespace + leader_key(lease)), None)) is not None:
                return Signature.parse(item.value)
    return None


def _member(item: KeyValue, signature: Signature | None) -> ContenderInfo:
    value = item.value[:VALUE_BYTES_MAX].decode(errors="backslashreplace")
    return ContenderInfo(
        process=signature.process if signature else None,
        since=signature.since if signature else None,
        duration_s=max(0.0, round(time.time() - signature.since.timestamp(), 3)) if signature else None,
        lease=f"{item.lease:x}",
        fencing_token=item.create_revision,
        value=value if value and not signature else None,
        is_shared=is_shared(item.value),
    )
