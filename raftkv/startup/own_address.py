"""Finds out whether a starting node runs at its member's address, or is a clone (`raftkv.transport.clones`).

A *clone* is a second process with a copy of a member's data. Peers refuse it, but that is not enough: a clone could
still take over through the tie-breaker's record (`raftkv.node.tie_breaker`), or ask for the replacement of its member.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Final

from raftkv.config import ServerConfig
from raftkv.errors import DataDirError
from raftkv.lineage import UNKNOWN
from raftkv.net.addresses import are_urls, dial_address, has_wildcard, host_of, is_loopback, port_of
from raftkv.net.connecting import resolved
from raftkv.net.lookup import SILENT_S, is_dns_name, was_recalled
from raftkv.pb import peer_pb2
from raftkv.startup.bootstrap import member_at_own_address
from raftkv.startup.reachable import is_this_host
from raftkv.state.machine import MemberTable
from raftkv.storage import DataDir
from raftkv.storage.refusal import clone_mark, mark_as_clone
from raftkv.transport.clones import TO_TEST_A_COPY, CloneError, ask_who_runs
from raftkv.transport.dialing import ClientContext

ANSWER_S: Final = 1.0
"""Time for a name server, and for a node at the member's address. Behind NAT, this address might never answer."""


async def listened_urls(config: ServerConfig, urls: Iterable[str]) -> tuple[str, ...]:
    """Return those of `urls` that lead to a peer port of this node, as far as this host can tell.

    A cached address, which is used while the name servers fail, proves nothing: the member might have moved on, and
    left this host with a copy of its data.
    """
    return tuple([url for url in dict.fromkeys(urls) if await _leads_here(config, url)])


async def moved_urls(config: ServerConfig, rosters: Iterable[peer_pb2.Roster]) -> tuple[str, ...]:
    """Return the peer URLs that lead to this node, from the member tables that lack it at those of its flags."""
    urls: list[str] = []
    for roster in rosters:
        possible = [one for one in roster.table.members if one.name in ("", config.name)]
        if member_at_own_address(config, possible, ()) is None:
            urls += [url for one in possible for url in one.peerURLs]
    return await listened_urls(config, urls)


async def _leads_here(config: ServerConfig, url: str) -> bool:
    # A host name that a name server resolves can move to another host.
    if url in config.listen_peer_urls and not (are_urls([url]) and is_dns_name(host_of(url))):
        return True
    listened = [one for one in config.listen_peer_urls if are_urls([one, url]) and port_of(one) == port_of(url)]
    if not listened:
        return False
    found: set[str] = set()
    began = time.monotonic()
    with suppress(OSError, ValueError):
        async with asyncio.timeout(None if url in listened else ANSWER_S):  # The listener would wait, too.
            found = {str(one[-1][0]) for one in await resolved(host_of(url), port_of(url), SILENT_S)}
    if was_recalled(host_of(url), began):
        # The address might be a cached one.
        return False
    if url in listened:
        return True
    # /etc/hosts often maps the name of a host to a loopback address, and does so on its clones, too.
    hosts = {host for host in found if is_loopback(host_of(url)) or not is_loopback(host)}
    return any(any(map(is_this_host, hosts)) if has_wildcard(one) else host_of(one) in hosts for one in listened)


async def runs_at(
    urls: Iterable[str], cluster_id: int, member: int, tls: ClientContext | None, founder: int = UNKNOWN
) -> str:
    """Return one of `urls` at which a node runs as `member`; empty if there is none. This node must not listen yet.

    `founder` is the random mark of the cluster's first leader (`raftkv.lineage`).
    """
    for url in urls:
        if are_urls([url]) and await ask_who_runs(dial_address(url), cluster_id, member, tls, ANSWER_S, founder):
            return url
    return ""


async def refuse_clone(
    config: ServerConfig, data_dir: DataDir, table: MemberTable, listened: Collection[str], tls: ClientContext | None
) -> None:
    """Raises DataDirError if this member runs elsewhere, unless this node would have no contact with its cluster.

    The directory gets a marker file, because a supervisor would restart the clone until the member is down for a
    moment.
    """
    identity, mark = data_dir.identity, clone_mark(data_dir)
    own = table.member(identity.member_id)
    is_apart = all(one.name in config.peer_dial for one in table.members if identity.member_id != one.ID)
    if own is None or (is_apart and not (table.tie_breaker and table.tie_breaker.address)):
        return
    elsewhere = [url for url in own.peerURLs if url not in listened]
    if url := await runs_at(
        elsewhere, identity.cluster_id, own.ID, tls, data_dir.first_term.mark if data_dir.first_term else UNKNOWN
    ):
        mark_as_clone(data_dir)
        raise CloneError(config.data_dir, f"at {url}")
    if mark.exists() and len(elsewhere) == len(own.peerURLs) and not config.force_new_cluster:
        raise DataDirError(
            f"{config.data_dir}: this data is a copy of a member that has run at {elsewhere[0]}; {TO_TEST_A_COPY}. "
            f"If this node replaces it, run raftkv member update {own.ID:x} --peer-urls={','.join(config.peer_urls)}, "
            f"and remove {mark}"
        )
