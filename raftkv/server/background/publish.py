"""Publishes this member's name and URLs in the member table."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from typing import Any

from raftkv.config import ServerConfig
from raftkv.errors import RequestError
from raftkv.net.addresses import has_wildcard, host_of, is_loopback
from raftkv.node import Node
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import submit_command
from raftkv.state.auth import THE_NODE
from raftkv.system.log_once import LogOnce

log = logging.getLogger("raftkv.server")

PUBLISH_TIMEOUT_S = 5.0
"""Time limit of one attempt."""
PUBLISH_RETRY_S = 0.5
WAITING_LOG_S = 5.0


async def publish(
    node: Node,
    *,
    name: str,
    client_urls: Callable[[rpc_pb2.Member], tuple[str, ...]],
    unreachable: Callable[[], Mapping[Any, str]],
) -> None:
    """Write this member's name and client URLs to the member table if they have changed.

    `client_urls` returns these URLs, given this member's entry in the latest table. `unreachable` returns the peers that
    cannot be reached, with the reasons, for a warning while there is no leader.
    """
    log_once = LogOnce()
    while True:
        await _wait_for_leader(node, unreachable)
        try:
            known = _own_entry(node, node.members)
            # Read the latest member table. After a crash, the local table might lack the URLs that were published last,
            # and if the member was moved while it was down, it has the former peer URLs. A new member, which has no
            # name yet, skips the read, because it might have to wait for a large snapshot.
            if known.name:
                known = _own_entry(node, await node.read(lambda machine: machine.members, timeout_s=PUBLISH_TIMEOUT_S))
            urls = client_urls(known)
            if known.name == name and tuple(known.clientURLs) == urls:
                return
            command = store_pb2.Command(publish=rpc_pb2.Member(ID=node.raft.node_id, name=name, clientURLs=urls))
            commands = store_pb2.BatchRequest(commands=(command,)).SerializeToString()
            await node.submit(commands, 1, caller=THE_NODE, timeout_s=PUBLISH_TIMEOUT_S)
        except RequestError as error:
            if node.stopped.done():
                return
            log_once(log, "could not announce the client URLs yet", str(error))
            await asyncio.sleep(PUBLISH_RETRY_S)
        else:
            return


def _own_entry(node: Node, members: Iterable[rpc_pb2.Member]) -> rpc_pb2.Member:
    return next((member for member in members if member.ID == node.raft.node_id), rpc_pb2.Member())


async def _wait_for_leader(node: Node, unreachable: Callable[[], Mapping[Any, str]]) -> None:
    """Wait for a leader, and regularly log which peers cannot be reached."""
    while True:
        try:
            # In Python 3.11, asyncio.wait_for can lose a cancellation, but asyncio.timeout cannot.
            async with asyncio.timeout(WAITING_LOG_S):
                await node.wait_for_leader()
            return
        except TimeoutError:
            missing = "; ".join(f"{peer}: {why}" for peer, why in unreachable().items())
            log.warning(
                "waiting for a leader; %s", f"cannot reach {missing}" if missing else "an election is in progress"
            )


async def publish_peer_urls(node: Node, urls: tuple[str, ...]) -> None:
    """Write this member's peer URLs to the member table if they differ, so that later members can reach it."""
    while not node.stopped.done():
        try:
            members = await node.read(lambda machine: machine.members, timeout_s=PUBLISH_TIMEOUT_S)
            if any(node.raft.node_id == member.ID and set(member.peerURLs) != set(urls) for member in members):
                await update_peer_urls(node, urls)
        except RequestError as error:
            log.debug("cannot publish the peer URLs yet: %s", error)
            await asyncio.sleep(PUBLISH_RETRY_S)
        else:
            return


async def update_peer_urls(node: Node, urls: Iterable[str]) -> None:
    """Propose new peer URLs for this member, which needs no login. Raises RequestError."""
    update = rpc_pb2.MemberUpdateRequest(ID=node.raft.node_id, peerURLs=sorted(urls))
    await submit_command(node, store_pb2.Command(member_update=update), Context(THE_NODE, PUBLISH_TIMEOUT_S))


def with_current_host(config: ServerConfig, member: rpc_pb2.Member | None) -> ServerConfig:
    """Like `at_host_of`, and log a change."""
    found = at_host_of(config, member)
    if found is not config:
        log.info(
            "this member has moved since --initial-cluster was written: advertising %s to clients",
            ", ".join(found.client_urls),
        )
    return found


def at_host_of(config: ServerConfig, member: rpc_pb2.Member | None) -> ServerConfig:
    """Return `config` with the advertised host taken from the member table, if `member update` has moved this member
    since `--initial-cluster` was written.
    """
    is_from_list = any(map(has_wildcard, config.initial_advertise_peer_urls or config.listen_peer_urls))
    hosts = [host_of(url) for url in (member.peerURLs if member else ())]
    if (
        not config.reachable_host
        or not is_from_list
        or config.reachable_host in hosts
        or not hosts
        or is_loopback(hosts[0])
    ):
        return config
    return replace(config, reachable_host=hosts[0])
