"""The profiles of a cluster, as its first member has them."""

from __future__ import annotations

from math import inf
from types import SimpleNamespace
from typing import Any

from raftkv.pb.peer_pb2 import Profile
from raftkv.server.profiles import Profiles
from tests.raft.cluster import voters

MIB = 1 << 20


def sized(quota: int = 2048, *, memory: int = 8192, room: float = inf) -> Profile:
    """Return the profile of a member with these limits in MiB."""
    return Profile(quota_bytes=quota * MIB, memory_bytes=memory * MIB, room_bytes=room * MIB)


def profiles_of(own: Any, *others: Profile | None, spares: int = 0) -> Profiles:
    """The members have the IDs 1, 2 and so on. The last ones are the spares. None stands for an unknown profile."""
    ids = range(1, len(others) + 2)
    count = len(ids) - spares
    raft: Any = SimpleNamespace(node_id=1, membership=voters(*ids[:count], learners=ids[count:]))
    peers = {node: one for node, one in enumerate(others, 2) if one is not None}
    return Profiles(raft, own=lambda: own, peers=lambda: peers)
