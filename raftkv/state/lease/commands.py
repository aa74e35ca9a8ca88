"""Applies commands of the log that grant, renew and revoke leases, and advance the replicated clock.

They use the replicated clock (see `raftkv.state.lease`), not the host's, so the result is the same on every node. An
*advance* is the command that sets this clock. A lease that `countsStops` also gets an *expiry time* by the wall clock,
so that its TTL runs while the store is stopped.

Source: etcd 3.4 server/lease/lessor.go for the responses.
"""

from __future__ import annotations

from functools import partial
from itertools import repeat

from raftkv.errors import LEASE_EXISTS, LEASE_NOT_FOUND, FailedPrecondition, NotFound
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.pb.evictable import ENDLESS_S
from raftkv.state.mvcc.expiries import Expiries, WallClock
from raftkv.state.mvcc.leases import Lease
from raftkv.state.mvcc.store import Store
from raftkv.state.replicated_limits import KEYS_DELETED_MAX, LEAD_MAX_MS, LEASES_ENDED_MAX, PENDING_MS


def grant(store: Store, request: rpc_pb2.LeaseGrantRequest, *, entry_term: int = 0) -> rpc_pb2.LeaseGrantResponse:
    """Grant a lease. Raises FailedPrecondition if its ID is in use."""
    leases = store.leases
    if leases.exists(request.ID):
        raise FailedPrecondition(LEASE_EXISTS)
    begin(store, request.ID, request.TTL)
    if request.countsStops:
        _add_pending(leases.expiries, request, entry_term)
    elif request.grantedAtMs > 0:
        _add_expiry(leases.expiries, request, entry_term)
    return rpc_pb2.LeaseGrantResponse(header=_header(store), ID=request.ID, TTL=request.TTL)


def begin(store: Store, lease_id: int, ttl_s: int) -> Lease:
    """Store a lease whose TTL starts now."""
    leases = store.leases
    lease = Lease(lease_id, ttl_s, _deadline_ms(leases.clock_ms, ttl_s))
    leases.put(lease)
    store.mark_dirty()
    return lease


def _add_pending(expiries: Expiries, request: rpc_pb2.LeaseGrantRequest, term: int) -> None:
    """Let the next advance give a lease its expiry time. The last time in the log might be from before a stop."""
    is_first = expiries.first is None
    expiries.add(request.ID, _deadline_ms(PENDING_MS, request.TTL))
    if is_first:
        expiries.set_clock(WallClock(0, term, is_of_leader=True))


def _add_expiry(expiries: Expiries, request: rpc_pb2.LeaseGrantRequest, term: int) -> None:
    """Give a lease an expiry time. The clock of the member that has received the request might be behind, so the last
    time in the log counts if it is later. If there is none, the leader's next advance makes up for the difference.

    Only entries of cluster version 8 have the time of the grant.
    """
    is_first = expiries.first is None
    expiries.add(request.ID, _deadline_ms(max(request.grantedAtMs, expiries.clock.now_ms), request.TTL))
    if is_first:
        expiries.set_clock(WallClock(request.grantedAtMs, term, is_of_leader=False))


def renew(store: Store, request: rpc_pb2.LeaseKeepAliveRequest) -> rpc_pb2.LeaseKeepAliveResponse:
    """Renew a lease, so that its full TTL starts again. If the lease does not exist, the response has a TTL of 0."""
    leases = store.leases
    ttl_s = leases.ttl_of(request.ID)
    # A lease that a restore has ended keeps its deadline, because its holder needs time to stop.
    if ttl_s is not None and not _has_lost_renewals(store, ttl_s):
        leases.renew(Lease(request.ID, ttl_s, _deadline_ms(leases.clock_ms, ttl_s)))
        store.mark_dirty()
    return rpc_pb2.LeaseKeepAliveResponse(header=_header(store), ID=request.ID, TTL=ttl_s or 0)


def revoke(store: Store, request: rpc_pb2.LeaseRevokeRequest) -> rpc_pb2.LeaseRevokeResponse:
    """End a lease, and delete its keys in one revision.

    Raises:
        NotFound
    """
    lease = store.leases.get(request.ID)
    if lease is None:
        raise NotFound(LEASE_NOT_FOUND)
    end(store, lease)
    return rpc_pb2.LeaseRevokeResponse(header=_header(store))


def advance(store: Store, command: store_pb2.ClockAdvance, *, entry_term: int, last_revision: int = 0) -> None:
    """Advance the replicated clock, and end the expired leases, each in a revision of its own, as in etcd.

    The command is ignored if any of the following is true:

    - A deposed leader created it: its term differs from that of its log entry.
    - It would set the clock back.
    - It is `coarse` (created while there were no leases), and a lease exists now. A coarse advance can be as large as a
      minute, and could end that lease too early.

    A restore sets `last_revision`, at which no further lease is ended.
    """
    leases = store.leases
    is_meant = command.term == entry_term and not (command.coarse and leases.next_deadline_ms is not None)
    if is_meant and command.now_ms >= leases.clock_ms:
        leases.clock_ms = command.now_ms
        store.mark_dirty()
        if command.wall_ms:
            leases.write(partial(_set_wall_clock, leases.expiries, command, entry_term))
        if not store.is_committing:  # Only an advance that `ends_no_lease` is applied during a commit.
            _end_due(store, last_revision)


def ends_no_lease(store: Store, command: store_pb2.ClockAdvance) -> bool:
    """Return whether an advance certainly changes nothing but the clocks. This works during a commit, too."""
    deadline_ms, expiries = store.leases.next_deadline_ms, store.leases.expiries
    if deadline_ms is not None and (command.coarse or deadline_ms <= command.now_ms):
        return False
    if expiries.first is None:
        return True
    is_running = expiries.clock.term == command.term and not expiries.has_pending
    return is_running and expiries.first[0] > max(command.wall_ms, expiries.clock.now_ms)


def _set_wall_clock(expiries: Expiries, command: store_pb2.ClockAdvance, term: int) -> None:
    if expiries.first is None:
        return
    last, wall_ms = expiries.clock, command.wall_ms
    if last.term == term and not last.is_of_leader and wall_ms > last.now_ms:
        # The store has not stopped since the first grant, so the difference is one between the clocks of two members.
        expiries.move(wall_ms - last.now_ms)
    expiries.move(wall_ms - PENDING_MS, from_ms=PENDING_MS)
    offsets_ms = ((one.member, one.ahead_ms) for one in command.offsets)
    expiries.set_clock(WallClock(wall_ms, term, is_of_leader=True), offsets_ms)


def end_renewals(store: Store) -> None:
    """Give every lease its full TTL once more, and then a TTL of 0, so that its next renewal reports it as lost.

    A restore can revive a lock that was released later. If its former holder could renew the lease, the lock would
    never be free. The leases of keys with a TTL keep their expiry time, and no client renews the leases of cached keys
    that never expire (`ENDLESS_S`).
    """
    store.begin()
    leases = store.leases
    for lease in filter(None, map(leases.get, list(leases.by_deadline()))):
        if leases.expiries.get(lease.id) is None and lease.ttl_s < ENDLESS_S:
            leases.put(Lease(lease.id, 0, max(lease.deadline_ms, _deadline_ms(leases.clock_ms, lease.ttl_s))))
            store.mark_dirty()


def _has_lost_renewals(store: Store, ttl_s: int) -> bool:
    """Return whether `end_renewals` has given a lease this TTL."""
    return ttl_s == 0 and bool(store.gaps.all)


def _end_due(store: Store, last_revision: int) -> None:
    keys = 0
    for _ in range(LEASES_ENDED_MAX):
        lease = store.leases.next_due()
        if lease is None or 0 < last_revision <= store.revision:
            return
        expired = end(store, lease)
        store.operation_counts.expired += expired
        store.operation_counts.jump_revisions += expired > 0 and _has_lost_renewals(store, lease.ttl_s)
        keys += expired
        if keys >= KEYS_DELETED_MAX:
            return


def end(store: Store, lease: Lease) -> int:
    """Delete a lease, and all keys that are attached to it. Returns the number of deleted keys."""
    keys = store.leases.keys(lease.id)
    store.delete_all(keys, zip(keys, repeat(lease.id)))
    store.end_write()
    store.operation_counts.deletes += len(keys)
    store.operation_counts.txns += len(keys) > 1
    store.leases.remove(lease)
    store.mark_dirty()
    return len(keys)


def _deadline_ms(clock_ms: int, ttl_s: int) -> int:
    """Return when a lease expires by a clock in the log. The margin covers the time by which the leader's own clock can
    be ahead.
    """
    return clock_ms + ttl_s * 1000 + LEAD_MAX_MS


def _header(store: Store) -> rpc_pb2.ResponseHeader:
    return rpc_pb2.ResponseHeader(revision=store.revision)
