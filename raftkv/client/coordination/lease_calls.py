"""Creates the requests for leases, as `calls.py` does for keys.

In etcd's API, renewals use a stream in both directions. The client opens one for each renewal, which makes it an
ordinary call that can be repeated at another server.
"""

from __future__ import annotations

from typing import Final

from raftkv.client.operation import Kind, Operation
from raftkv.pb import paths, rpc_pb2

GRANT: Final = Kind(
    name="lease_grant", path=paths.LEASE_GRANT, parse=rpc_pb2.LeaseGrantResponse.FromString, is_idempotent=True
)
REVOKE: Final = Kind(
    name="lease_revoke", path=paths.LEASE_REVOKE, parse=rpc_pb2.LeaseRevokeResponse.FromString, is_idempotent=True
)
KEEP_ALIVE: Final = Kind(
    name="lease_keep_alive",
    path=paths.LEASE_KEEP_ALIVE,
    parse=rpc_pb2.LeaseKeepAliveResponse.FromString,
    reads=True,  # A renewal can safely be sent several times.
    renews=True,
)
TIME_TO_LIVE: Final = Kind(
    name="lease_time_to_live",
    path=paths.LEASE_TIME_TO_LIVE,
    parse=rpc_pb2.LeaseTimeToLiveResponse.FromString,
    reads=True,
)
LEASES: Final = Kind(
    name="lease_leases", path=paths.LEASE_LEASES, parse=rpc_pb2.LeaseLeasesResponse.FromString, reads=True
)


def grant(lease_id: int, ttl: int, *, counts_stops: bool = False) -> Operation[int]:
    """Grant a lease. The result is the lease's TTL in seconds, which might be longer than requested.

    With `counts_stops`, the TTL also runs while the store is stopped. etcd ignores this.
    A full store still grants the lease (`usesReserve`), because the workers of job queues need leases to empty it.
    """
    request = rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=ttl, countsStops=counts_stops, usesReserve=True)
    return Operation(GRANT, request.SerializeToString(), lambda response: int(response.TTL))


def revoke(lease_id: int) -> Operation[None]:
    """Revoke a lease, and delete its keys."""
    request = rpc_pb2.LeaseRevokeRequest(ID=lease_id)
    return Operation(REVOKE, request.SerializeToString(), lambda _: None)


def keep_alive(lease_id: int) -> Operation[rpc_pb2.LeaseKeepAliveResponse]:
    """Renew a lease. The response has the lease's new TTL in seconds; 0 or less if the lease does not exist."""
    request = rpc_pb2.LeaseKeepAliveRequest(ID=lease_id)
    return Operation(KEEP_ALIVE, request.SerializeToString(), lambda response: response)


def granted_ttl(lease_id: int) -> Operation[int]:
    """Get the granted TTL of a lease; 0 if it does not exist."""
    request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id)
    return Operation(TIME_TO_LIVE, request.SerializeToString(), lambda response: int(response.grantedTTL))


def remaining_ttl(lease_id: int) -> Operation[int]:
    """Get the whole seconds that a lease has left; negative if it does not exist."""
    request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id)
    return Operation(TIME_TO_LIVE, request.SerializeToString(), lambda response: int(response.TTL))


def keys(lease_id: int) -> Operation[tuple[bytes, ...]]:
    """Get the keys attached to a lease, in order."""
    request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease_id, keys=True)
    return Operation(TIME_TO_LIVE, request.SerializeToString(), lambda response: tuple(sorted(response.keys)))


def leases() -> Operation[tuple[int, ...]]:
    """Get the IDs of all leases."""
    return Operation(LEASES, b"", lambda response: tuple(sorted(lease.ID for lease in response.leases)))
