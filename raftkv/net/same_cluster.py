"""Keeps a long command, such as `raftkv watch`, with the cluster that has answered it first.

The Python client asks each new connection for its cluster (`raftkv.client.transport.cluster_check`). The requests of
these commands are repeatable, so the header of the response suffices, and a failover costs no further call.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from typing import Final

from raftkv.errors import Outcome, Unavailable

GONE_S: Final = 3.0
"""Another cluster counts as a restore if it alone answers for this long. That is longer than a short disturbance, and
shorter than the default timeout of a call.
"""
OTHER_CLUSTER: Final = "it belongs to another cluster ({:x} instead of {:x})"
RESTORED: Final = "cluster {:x} does not answer; continuing with cluster {:x}, as after a restore"


class SameCluster:
    """The cluster of one caller. `warn` receives a line for the user."""

    def __init__(self, endpoints: Iterable[str], warn: Callable[[str], None]) -> None:
        self._warn = warn
        self._id = 0
        self._last_ids = dict.fromkeys(endpoints, 0)
        """The cluster that has answered last, by endpoint."""
        self._found_at: dict[int, float] = {}
        """When each other cluster has first answered since the last response of the own one."""
        self._neighbours: set[int] = set()
        """The clusters that have answered between two responses of the own one. They are no restore, unless all
        endpoints lead there.
        """

    def require(self, endpoint: str, cluster_id: int) -> None:
        """Check the cluster ID in a response; a proxy can report 0.

        Raises:
            Unavailable: the response must be dropped, and the request sent elsewhere.
        """
        if not cluster_id:
            return
        self._last_ids[endpoint] = cluster_id
        if self._id in (0, cluster_id):
            self._neighbours.update(self._found_at)
        else:
            if set(self._last_ids.values()) != {cluster_id}:
                self._require_restore(endpoint, cluster_id)
            self._warn(RESTORED.format(self._id, cluster_id))
        self._id = cluster_id
        self._found_at.clear()

    def _require_restore(self, endpoint: str, cluster_id: int) -> None:
        refusal = f"{endpoint} is not used: {OTHER_CLUSTER.format(cluster_id, self._id)}"
        is_neighbour = cluster_id in self._neighbours
        if not is_neighbour and cluster_id not in self._found_at:
            self._warn(refusal)
        found_at = self._found_at.setdefault(cluster_id, time.monotonic())
        if is_neighbour or time.monotonic() - found_at < GONE_S:
            raise Unavailable(refusal, outcome=Outcome.NOT_APPLIED)
