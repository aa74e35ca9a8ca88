"""Answers requests for the list of leases, and for the remaining time and the keys of a lease."""

from __future__ import annotations

from collections.abc import Callable, Iterable

from raftkv.pb import rpc_pb2
from raftkv.state.auth import ANONYMOUS, Caller
from raftkv.state.mvcc.leases import Lease, Leases
from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.store import Store
from raftkv.state.replicated_limits import LEAD_MAX_MS

NO_SUCH_LEASE_TTL = -1


class LeaseReads:
    """Reads leases on the state machine's thread, so that responses reflect all applied entries. Headers get only
    `revision`.

    Args:
        check: raises PermissionDenied if a caller may not read the keys of the given leases.
    """

    def __init__(self, store: Store, *, check: Callable[[Caller, Callable[[], Iterable[int]]], None]) -> None:
        self._store = store
        self._check = check

    def time_to_live(
        self, request: rpc_pb2.LeaseTimeToLiveRequest, caller: Caller = ANONYMOUS
    ) -> rpc_pb2.LeaseTimeToLiveResponse:
        """Return the remaining TTL of a lease in whole seconds; -1 if it does not exist."""
        with lmdb_errors("read"):
            self._check(caller, lambda: (request.ID,) if request.keys else ())
            leases = self._store.leases
            lease = leases.get(request.ID)
            header = rpc_pb2.ResponseHeader(revision=self._store.revision)
            if lease is None:
                return rpc_pb2.LeaseTimeToLiveResponse(header=header, ID=request.ID, TTL=NO_SUCH_LEASE_TTL)
            remaining_s = _remaining_s(lease, leases)
            return rpc_pb2.LeaseTimeToLiveResponse(
                header=header,
                ID=lease.id,
                TTL=remaining_s,
                # After a restore, `commands.end_renewals` stores a TTL of 0, which clients would take for a lease that
                # does not exist.
                grantedTTL=lease.ttl_s or max(remaining_s, 1),
                keys=leases.keys(lease.id) if request.keys else (),
                countsStops=request.kind and leases.expiries.get(lease.id) is not None,
            )

    def list(self, caller: Caller = ANONYMOUS) -> rpc_pb2.LeaseLeasesResponse:
        """Return the IDs of all leases, in the order of their deadlines, and of their IDs for equal ones."""
        with lmdb_errors("read"):
            self._check(caller, lambda: list(self._store.leases.by_deadline()))
            response = rpc_pb2.LeaseLeasesResponse(header=rpc_pb2.ResponseHeader(revision=self._store.revision))
            add = response.leases.add
            for lease_id in self._store.leases.by_deadline():
                add(ID=lease_id)
            return response


def _remaining_s(lease: Lease, leases: Leases) -> int:
    """Return the seconds for which the lease certainly exists. Its deadline has a margin of `LEAD_MAX_MS`."""
    left_ms = lease.deadline_ms - leases.clock_ms
    if (expiry_ms := leases.expiries.get(lease.id)) is not None:
        left_ms = min(left_ms, expiry_ms - leases.expiries.clock.now_ms)
    left_s = max(0, left_ms - LEAD_MAX_MS) // 1000
    return min(left_s, lease.ttl_s) if lease.ttl_s else left_s  # After `end_renewals`, only the deadline is known.
