"""Prevents a member that has lost its data from creating its cluster a second time.

A member that has created its cluster alone has no other member in its flags, so it cannot ask whether the cluster
exists. It looks for a tie-breaker record instead (`raftkv.node.tie_breaker`), which is stored outside the cluster. Its
name contains the cluster ID that is computed from the flags. This works even if no member runs, for example after a
power cut. Without a tie-breaker, the only evidence is a call from a running member, so the node waits briefly for such
a call before it serves.
"""

from __future__ import annotations

import asyncio
from itertools import chain
from typing import Final

from raftkv.config import ServerConfig
from raftkv.errors import DataDirError, DataLostError, Unavailable
from raftkv.net.addresses import host_of, is_loopback, is_unix
from raftkv.offline.stored_data import read_stored_data
from raftkv.server.tie_breakers import Credentials, open_record, pattern_of_records
from raftkv.storage import DataDir
from raftkv.storage.set_aside import list_set_aside

READ_S: Final = 5.0
"""Timeout for reading the names of the tie-breaker records."""
GROWING_S: Final = 3.0
"""Time to wait for a call from a former member, if this node has no data, and its cluster is meant to grow."""
OTHER_HOSTS_S: Final = 1.5
"""Time to wait for a call from a former member. Running members call a missing member once a second, or every 50 ms if
it is on their own host (`SAME_HOST_S`).
"""
SAME_HOST_S: Final = 0.15


def former_members_s(config: ServerConfig, *, has_data: bool) -> float:
    """Return how long a cluster of one member waits for calls from former members, after its peer port has opened.

    A member with data waits only if `--voters` or `--tie-breaker` shows that its cluster is meant to grow. Its data
    might then be an older copy, from before the other members joined.
    """
    is_growing = (config.voters or 1) > 1 or bool(config.tie_breaker)
    hosts = [host_of(url) for url in config.listen_peer_urls if not is_unix(url)]
    if config.force_new_cluster or not hosts or (has_data and not is_growing):
        return 0.0
    if is_growing and not has_data:
        return GROWING_S
    return SAME_HOST_S if all(map(is_loopback, hosts)) else OTHER_HOSTS_S


def set_aside_error(config: ServerConfig) -> DataDirError | None:
    """Return an error if data that was set aside (`raftkv.storage.set_aside`) shows that the cluster exists. It is a
    DataLostError if there are other members, from which the data can be copied.
    """
    all_kept = list_set_aside(config.data_dir)
    if all_kept and DataDir.identity_in(config.data_dir) is not None:
        return None  # An interrupted `rebuilding` has already given the directory to the new member.
    is_alone, own_ids = len(config.members_by_name) == 1, (config.cluster_id, config.cluster_id_of_urls)
    for kept in reversed(all_kept):
        with DataDir.locked(config.data_dir):
            found = read_stored_data(kept.path)
        if found.identity is None or not (is_alone or found.identity.cluster_id in own_ids):
            continue
        urls = list(chain(*found.other_peer_urls(config.peer_urls).values()))
        if urls or not is_alone:
            return DataLostError(f"{config.data_dir}: its data was set aside", peer_urls=urls)
        return DataDirError(
            f"{config.data_dir}: its data was set aside; allowed: raftkv data put-back, --join, or another --data-dir for "
            "a new cluster"
        )
    return None


async def reason_to_wait(config: ServerConfig, *, known: str) -> str:
    """Return why the tie-breaker keeps this node from creating its cluster; empty if it does not.

    If the record's storage is unreachable, and `--initial-cluster` names other members, the previous result `known`
    holds. Such a node cannot create the cluster alone anyway, because an election needs a majority.

    Raises:
        ConfigError: a file with credentials cannot be used.
    """
    numbers = dict.fromkeys((config.cluster_id, config.cluster_id_of_urls))
    try:
        found = [number for number in numbers if await _has_record(config, number)]
    except (Unavailable, TimeoutError) as error:
        if len(config.members_by_name) > 1:
            return known
        return (
            f"{config.data_dir} has no data, and it is unknown whether its cluster exists already: --tie-breaker cannot be read: "
            f"{str(error) or 'no answer in time'}. Waits for the tie-breaker or for another member. To create a new cluster "
            "nevertheless, start this node without --tie-breaker"
        )
    if not found:
        return ""
    founders = config.peer_urls if found[0] != config.cluster_id_of_urls else chain(*config.members_by_name.values())
    return (
        f"{config.data_dir} has no data, but its cluster exists already, with the tie-breaker record "
        f"{pattern_of_records(config.tie_breaker, found[0])} of a cluster that was created at {', '.join(founders)}. "
        "Waits for another member: start one that has data. To create another cluster, choose another "
        "--initial-cluster-token. If no member has data any more, delete this record"
    )


async def _has_record(config: ServerConfig, cluster_id: int) -> bool:
    record = open_record(config.tie_breaker, cluster_id=cluster_id, record_id=0, credentials=Credentials.of(config))
    try:
        async with asyncio.timeout(READ_S):
            return await record.has_cluster()
    finally:
        await record.close()
