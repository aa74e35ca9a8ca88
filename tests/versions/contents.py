"""Fills a store with the client of a release, and reads everything that a member stores."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

import raftkv
from raftkv.client.values import KeyValue
from raftkv.errors import Compacted
from raftkv.pb import rpc_pb2
from raftkv.version import LONG_KEYS
from tests.versions.clusters import DEADLINE_S, ask
from tests.versions.releases import Version, wait_until_ready


@dataclass(frozen=True, kw_only=True)
class Contents:
    """The data of one member, as clients see it.

    Attributes:
        members: ID, name, peer URLs and role of each member.
        oldest: the keys at the revision of the compaction.
        history: all changes after the compaction.
        leases: granted TTL and keys of each lease.
    """

    cluster_id: int
    member_id: int
    members: set[tuple[int, str, tuple[str, ...], bool]]
    revision: int
    keys: tuple[KeyValue, ...]
    compact_revision: int
    oldest: tuple[KeyValue, ...]
    history: list[raftkv.WatchEvent]
    leases: dict[int, tuple[int, list[bytes]]]


def write_keys(version: Version, endpoints: str) -> None:
    key_bytes_max = 2000 if version.cluster_version >= LONG_KEYS else 500
    with version.run("write_keys.py", endpoints, key_bytes_max) as program:
        wait_until_ready(program)


def contents_of(endpoint: str) -> Contents:
    """Read a store that `write_keys` has filled."""
    with raftkv.connect(endpoint, timeout=DEADLINE_S) as kv:
        keys = tuple(kv.range(prefix=""))
        with pytest.raises(Compacted):
            kv.get("counter", revision=1)
        compact_revision = kv.hash_kv().compact_revision
        status = kv.status()
        return Contents(
            cluster_id=status.cluster_id,
            member_id=status.member_id,
            members={(one.id, one.name, one.peer_urls, one.is_learner) for one in kv.members()},
            revision=status.revision,
            keys=keys,
            compact_revision=compact_revision,
            oldest=tuple(kv.range(prefix="", revision=compact_revision)),
            history=history_of(kv, compact_revision + 1, status.revision),
            leases={lease: _lease(endpoint, lease) for lease in kv.leases()},
        )


def history_of(kv: raftkv.Client, first: int, last: int) -> list[raftkv.WatchEvent]:
    events: list[raftkv.WatchEvent] = []
    with kv.watch(prefix="", revision=first) as watch:
        while not events or events[-1].item.mod_revision < last:
            events += watch.next(timeout=DEADLINE_S)
    return events


def _lease(endpoint: str, lease: int) -> tuple[int, list[bytes]]:
    request = rpc_pb2.LeaseTimeToLiveRequest(ID=lease, keys=True)
    found = ask(endpoint, "Lease/LeaseTimeToLive", request, rpc_pb2.LeaseTimeToLiveResponse)
    return found.grantedTTL, sorted(found.keys)
