"""What a client knows about the identity of its cluster. `raftkv.net.same_cluster` has the rule.

The check adds a round trip to a failover, and two for the watches of a client with a lease. etcd names its cluster only
after a login, so if one endpoint is down, a client whose password was changed can get a timeout instead of the login
error.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from typing import Final

from raftkv.client.operation import STATUS, Kind
from raftkv.errors import ConfigError
from raftkv.net.discovery import Discovery
from raftkv.net.endpoints import parse_endpoint, target_of, without_login
from raftkv.net.lookup import answers
from raftkv.net.same_cluster import HIDDEN, OTHER_CLUSTER, RESTORED, Kinship, SameCluster
from raftkv.net.timelines import SeenHistory
from raftkv.pb import paths, rpc_pb2

log = logging.getLogger("raftkv.client")

IDENTIFY: Final = Kind(name="identify", path=paths.IDENTIFY, parse=STATUS.parse, reads=True, otherwise=STATUS)
"""raftkv's call that names a server's cluster."""
LINEARIZABLE: Final = rpc_pb2.MemberListRequest(linearizable=True).SerializeToString()
"""A request for `MEMBERS`. It is a linearizable read that needs no right to a key."""
ENDPOINTS_MAX: Final = 1000
_MARK: Final = "is_about_another_cluster"
"""An attribute of log records."""

_last_ids: dict[str, int] = {}
"""The cluster that a client of this process last used, by endpoint. It is cleared when it has `ENDPOINTS_MAX`."""


class OwnCluster:
    """The cluster that has answered a client first, or the one that has replaced it. This outlasts forks.

    Attributes:
        rule: decides whether another cluster is refused, or followed as a restore.
        history: how far the client has seen the history of this cluster, and of those before it.
        discovery: the endpoints of its members that the client has learned.
        identity_call: the call that asks a server for its cluster. Unlike `STATUS`, `IDENTIFY` waits for no login or disk.
            It is `MEMBERS` if the user may not read the status, which newer versions of etcd show only to root.
        is_hidden: whether the only servers that answer are `HIDDEN`: they reject the login, and so do not name their
            cluster. They are used, so that callers see their errors.
    """

    def __init__(self) -> None:
        self.rule = SameCluster()
        self.history = SeenHistory(_warn_of_loss)
        self.discovery = Discovery()
        self.identity_call = STATUS
        self.is_hidden = False
        self._reported: dict[str, int] = {}

    def __reduce__(self) -> tuple[type[OwnCluster], tuple[()]]:
        """A loaded client begins anew. With protobuf in pure Python, `identity_call` cannot be pickled."""
        return OwnCluster, ()

    @property
    def id(self) -> int:
        """0 before the first response, and if the servers report none."""
        return self.rule.id

    def matches(self, cluster_id: int) -> bool:
        return self.is_hidden if cluster_id == HIDDEN else cluster_id in (0, self.id)

    def kinship(self, origins: frozenset[int] | None) -> Kinship:
        """Return whether another cluster continues the data of this one, given the clusters that it was restored from.

        A snapshot of etcd lacks its cluster's ID, so a client of etcd cannot tell this of any restored cluster.
        """
        if origins is None:
            return Kinship.UNKNOWN
        if self.id in origins or any(map(self.history.knows, origins)):
            return Kinship.RELATED
        is_etcd = self.identity_call is not IDENTIFY
        return Kinship.UNKNOWN if origins and is_etcd else Kinship.UNRELATED

    def adopt(self, cluster_id: int, endpoints: Iterable[str]) -> None:
        """Make a cluster the client's own: the first that answers, or a restore of it."""
        self.is_hidden = cluster_id == HIDDEN
        if self.is_hidden:
            return
        if self.id:
            log.warning(RESTORED.format(self.id, cluster_id), extra={_MARK: True})
        self.rule.adopt(cluster_id)
        if len(_last_ids) >= ENDPOINTS_MAX:
            _last_ids.clear()
        _last_ids.update(dict.fromkeys(endpoints, cluster_id))

    def note_neighbour(self, address: str, cluster_id: int) -> None:
        """Record that an endpoint has led to another cluster while this one had a leader, and warn once.

        Such a *neighbour* runs beside this cluster, so it is no restore of it.
        """
        if cluster_id != HIDDEN:
            self.rule.neighbours.add(cluster_id)
        self.warn_of(address, cluster_id)

    def warn_of(self, address: str, cluster_id: int) -> None:
        if self._reported.get(address) != cluster_id:
            self._reported[address] = cluster_id
            log.warning("%s is not used: %s", address, refusal_of(cluster_id, self.id), extra={_MARK: True})


def _warn_of_loss(why: str) -> None:
    log.warning("%s; watches that depend on the lost part end", why, extra={_MARK: True})


def is_about_another_cluster(record: logging.LogRecord) -> bool:
    """A filter for the client's warnings that it has refused another cluster, or has followed one."""
    return hasattr(record, _MARK)


def strangers(endpoints: Sequence[str], client_urls: Iterable[str]) -> list[str]:
    """Return the endpoints that are no client URL of a member.

    If that holds for all, as behind proxies, the result is empty. Each client would pay a handshake for each endpoint.
    """
    listed = {place for url in client_urls for place in _places_of(url)}
    found = [endpoint for endpoint in endpoints if listed.isdisjoint(_places_of(endpoint))]
    return found if len(found) < len(endpoints) else []


def _places_of(endpoint: str) -> list[tuple[str, int]]:
    """Return the host and its remembered addresses, each with the port."""
    try:
        target = target_of(parse_endpoint(without_login(endpoint), ()))
    except ConfigError:
        return []
    addresses = (address[0] for _, address in answers().get(target.host, ()))
    return [(host, target.port) for host in (target.path or target.host, *addresses)]


def last_id_at(endpoint: str) -> int:
    return _last_ids.get(endpoint, 0)


def refusal_of(cluster_id: int, own_id: int) -> str:
    if cluster_id == HIDDEN:
        return "it rejects the login, and might belong to another cluster"
    return OTHER_CLUSTER.format(cluster_id, own_id)
