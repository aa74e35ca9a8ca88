"""Decides which endpoints a client learns from its cluster's member list, without I/O.

The Python client (`client/transport/member_follower.py`) and long-running commands (`caller_discovery.py`) read the list. A
learned address can get a new owner, and no user has chosen it. So on each connection, its server must report the
client's cluster ID before it gets a password, a token or a request. Another cluster there is never accepted as a
restore of the client's cluster (see `same_cluster.py`). The same holds for a given endpoint whose member was removed,
because the client outlives it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from raftkv.errors import ConfigError
from raftkv.net.addresses import has_wildcard, is_loopback
from raftkv.net.endpoints import hosts_of, parse_endpoint, target_of, without_login
from raftkv.net.same_cluster import OTHER_CLUSTER
from raftkv.pb import rpc_pb2

REFRESH_S: Final = 5.0
"""Interval between reads of the member list. A script can replace all members within a minute."""
LEARNED_MAX: Final = 64
"""Further endpoints are ignored."""
ANY_WATCH: Final = rpc_pb2.WatchRequest(create_request={"key": b"\0"}).SerializeToString()
"""Without a login, etcd sends its cluster ID only in the response to a watch, even if it denies the watch."""


class Discovery:
    """The endpoints that one client or command has learned. One thread updates them, and any can read them.

    Attributes:
        learned: the client URLs of the members that are not among the given endpoints, as `parse_endpoints` returns them.
    """

    def __init__(self) -> None:
        self.learned: tuple[str, ...] = ()
        self._ever_listed: set[str] = set()
        self._unproven: frozenset[str] = frozenset()

    def must_verify_cluster(self, endpoint: str) -> bool:
        """Return whether the cluster ID there must be checked: the endpoint was ever learned, or its member is gone."""
        return endpoint in self._unproven

    def request(self) -> rpc_pb2.MemberListRequest:
        """The first list needs no quorum. Later ones do, because an outdated list would drop the new members."""
        return rpc_pb2.MemberListRequest(linearizable=bool(self._ever_listed))

    def update(self, members: Sequence[rpc_pb2.Member], given: Sequence[str]) -> bool:
        """Replace the learned endpoints by those in the cluster's member list. Returns whether they have changed."""
        learned = further_endpoints(members, given)
        given_members = {one for member in members for one in _parsed(member.clientURLs) if one in given}
        self._ever_listed.update(learned, given_members)
        self._unproven = frozenset(self._ever_listed - given_members)
        former, self.learned = self.learned, learned
        return learned != former


def further_endpoints(members: Iterable[rpc_pb2.Member], given: Sequence[str]) -> tuple[str, ...]:
    """Return the client URLs of the voters that a client with the endpoints `given` can use beside those."""
    needs_tls = any(target_of(endpoint).is_secure for endpoint in given)
    is_client_local = all(map(is_loopback, hosts_of(given)))
    found = []
    for member in members:
        if member.isLearner:
            continue  # Those of etcd refuse almost all requests.
        is_on_this_host = is_client_local and all(map(is_loopback, hosts_of(member.peerURLs)))
        for endpoint in _parsed(member.clientURLs):
            target = target_of(endpoint)
            is_reachable = not (target.path or has_wildcard(f"http://{target.authority}"))
            is_reachable_from_here = is_on_this_host or not is_loopback(target.host)
            if (
                is_reachable
                and is_reachable_from_here
                and (target.is_secure or not needs_tls)
                and endpoint not in given
            ):
                found.append(endpoint)
    return tuple(dict.fromkeys(found))[:LEARNED_MAX]


def refusal_at_learned(cluster_id: int, own_id: int) -> str:
    """Return why a server at a learned endpoint is not used; empty if it is. `cluster_id` is 0 if it has sent none."""
    if not cluster_id:
        return "it does not name its cluster"
    return "" if cluster_id == own_id else OTHER_CLUSTER.format(cluster_id, own_id)


def _parsed(urls: Iterable[str]) -> list[str]:
    endpoints = []
    for url in urls:
        with suppress(ConfigError):  # The member's other URLs, and the other members, can still be used.
            endpoints.append(parse_endpoint(without_login(url), ()))
    return endpoints
