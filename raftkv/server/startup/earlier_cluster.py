"""Prevents a member that has lost its data from creating its cluster a second time.

A member that has created its cluster alone has no other member in its flags, so it cannot ask whether the cluster
exists. It looks for a tie-breaker record instead, whose name contains the cluster ID that is computed from the flags.
This works even if no member runs, for example after a power cut. Without a tie-breaker, the only evidence is a call
from a running member, so the node waits briefly for such a call before it serves.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack
from itertools import chain
from typing import Final

from raftkv.config import ServerConfig
from raftkv.errors import DataDirError, DataLostError, Unavailable
from raftkv.net.addresses import host_of, is_loopback, is_unix
from raftkv.net.listeners.tls import Tls
from raftkv.offline.stored_data import read_stored_data
from raftkv.pb import peer_pb2
from raftkv.server.certificates import open_peer_tls
from raftkv.server.lineage_guard import LOST_DATA
from raftkv.server.startup.bootstrap import ask_for_cluster, is_own_cluster
from raftkv.server.tie_breakers import Credentials, Record, open_record, pattern_of_records
from raftkv.storage import DataDir
from raftkv.storage.set_aside import list_set_aside
from raftkv.transport.discovery import without_data

log = logging.getLogger("raftkv.server")

READ_S: Final = 5.0
"""Timeout for reading the names of the tie-breaker records."""
READ_AGAIN_S: Final = 2.0
GROWING_S: Final = 3.0
OTHER_HOSTS_S: Final = 1.5
"""Time to wait for a call from a former member. Running members call a missing member once a second, or every 50 ms if
it is on their own host (`SAME_HOST_S`).
"""
SAME_HOST_S: Final = 0.15


def former_members_s(config: ServerConfig) -> float:
    """Return how long a cluster of one member waits for calls from former members, after its peer port has opened.

    A member with data waits only if `--voters` or `--tie-breaker` shows that its cluster is meant to grow. Its data
    might then be an older copy, from before the other members joined.
    """
    is_growing = (config.voters or 1) > 1 or bool(config.tie_breaker)
    hosts = [host_of(url) for url in config.listen_peer_urls if not is_unix(url)]
    if config.force_new_cluster or not hosts or (config.has_data and not is_growing):
        return 0.0
    if is_growing and not config.has_data:
        return GROWING_S
    return SAME_HOST_S if all(map(is_loopback, hosts)) else OTHER_HOSTS_S


async def wait_for_earlier_cluster(config: ServerConfig, waits_for: Callable[[str], object] = log.warning) -> None:
    """Wait for another member if this node would create a cluster that already has a tie-breaker record.

    If the record's storage is unreachable, the node waits only if `--initial-cluster` names no other member. With
    several members, it cannot create the cluster alone anyway, because an election needs a majority.

    `waits_for` is called with each new reason for the wait.

    Raises:
        DataLostError: a member of the cluster runs, or this node's data was set aside, so it must copy the data.
        ConfigError: a file with credentials cannot be used.
        ListenError: the peer port is in use.
    """
    if config.has_data or config.initial_cluster_state != "new":
        return
    _check_set_aside(config)
    if not config.tie_breaker:
        return
    tls = open_peer_tls(config)
    async with AsyncExitStack() as opened:
        records: dict[int, Record] = {}
        for number in dict.fromkeys((config.cluster_id, config.cluster_id_of_urls)):
            records[number] = open_record(
                config.tie_breaker, cluster_id=number, record_id=0, credentials=Credentials.of(config)
            )
            opened.push_async_callback(records[number].close)
        reason = await _reason_to_wait(config, records)
        if reason and await ask_for_cluster(config, None if tls is None else tls.client_context) is None:
            await _wait(config, records, reason, tls, waits_for)


def _check_set_aside(config: ServerConfig) -> None:
    """Raise an error if data that was set aside shows that the cluster exists. After a DataLostError, the member copies
    the data from the other members.
    """
    all_kept = list_set_aside(config.data_dir)
    if all_kept and DataDir.identity_in(config.data_dir) is not None:
        return  # An interrupted rebuild has already given the directory to the new member.
    is_alone, own_ids = len(config.members_by_name) == 1, (config.cluster_id, config.cluster_id_of_urls)
    for kept in reversed(all_kept):
        with DataDir.locked(config.data_dir):
            found = read_stored_data(kept.path)
        if found.identity is None or not (is_alone or found.identity.cluster_id in own_ids):
            continue
        urls = list(chain(*found.other_peer_urls(config.peer_urls).values()))
        if urls or not is_alone:
            raise DataLostError(f"{config.data_dir}: its data was set aside", peer_urls=urls)
        raise DataDirError(
            f"{config.data_dir}: its data was set aside; allowed: raftkv data put-back, --join, or another --data-dir for "
            "a new cluster"
        )


async def _wait(
    config: ServerConfig,
    records: Mapping[int, Record],
    reason: str,
    tls: Tls | None,
    waits_for: Callable[[str], object],
) -> None:
    called: asyncio.Future[peer_pb2.Roster] = asyncio.get_running_loop().create_future()

    def on_call(roster: peer_pb2.Roster) -> None:
        """Handle a call from a running member. A running member calls all members to which it is not connected."""
        if is_own_cluster(config, roster) and not called.done():
            called.set_result(roster)

    told = ""
    async with without_data(config.listen_peer_urls, tls, on_call):
        while reason:
            if reason != told:
                waits_for(reason)
                told = reason
            await asyncio.wait([called], timeout=READ_AGAIN_S)
            if called.done():
                break
            reason = await _reason_to_wait(config, records, known=reason)
    if not called.done() or len(config.members_by_name) > 1:
        return  # This node creates its cluster or, if its flags name other members, first asks them.
    others = [one for one in called.result().table.members if set(one.peerURLs).isdisjoint(config.peer_urls)]
    raise DataLostError(
        f"{config.data_dir}: {LOST_DATA}",
        peer_urls=[url for one in others for url in one.peerURLs],
    )


async def _reason_to_wait(config: ServerConfig, records: Mapping[int, Record], *, known: str = "") -> str:
    """Return why this node must not create its cluster now; empty if it may. `known` is the previous result."""
    try:
        async with asyncio.timeout(READ_S):
            found = [number for number, record in records.items() if await record.has_cluster()]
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
