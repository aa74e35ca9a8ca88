"""Old versions of etcd answer a progress request of a watch before they have sent the earlier events.

They serve the watches that are behind in rounds, up to 512 in each. A round first cancels those that begin at a
compacted revision, and then sends events to the others. A *probe* is such a watch. If no event arrives between the
ends of two probes, a whole round has found none.
"""

from __future__ import annotations

import re
from typing import Final

from raftkv.pb import rpc_pb2

_ALWAYS_COMPACTED: Final = -2
"""Before its first compaction, etcd counts as compacted at revision -1."""


def has_early_progress(version: str) -> bool:
    """Return whether a server with this version in its status is such an etcd."""
    numbers = tuple(map(int, re.findall(r"\d+", version)))
    return (3,) <= numbers < (3, 4, 31) or (3, 5) <= numbers < (3, 5, 13)


def probe_request(key: bytes) -> rpc_pb2.WatchCreateRequest:
    """Return a probe for a key that the user may read."""
    return rpc_pb2.WatchCreateRequest(key=key, start_revision=_ALWAYS_COMPACTED)
