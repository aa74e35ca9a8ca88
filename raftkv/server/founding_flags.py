"""Notices flags with which a member would create a second cluster after the loss of its disk.

The first member of a cluster that grew by `--join` names no other member. With an empty disk and a cut link, it cannot
distinguish its return from a first start, so only other flags help. With `--initial-cluster-state new`, the same holds
for a majority of the listed members.
"""

from __future__ import annotations

import asyncio
import logging
import os
from collections.abc import Callable
from dataclasses import replace
from typing import Final

from raftkv.config import ServerConfig
from raftkv.diagnosis.doctor.lineage import founding_note
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.system.process import LOCAL_CLUSTER_VARIABLE

log = logging.getLogger("raftkv.server")

CHECK_INTERVAL_S: Final = 5.0


def with_founding_flags(config: ServerConfig, *, join: str) -> ServerConfig:
    """Fill in `founded_ids` and `starts_as_new`, before a join or `raftkv.startup.rebuilding` replaces the operator's
    flags.
    """
    if join or config.initial_cluster_state == "existing":
        return config
    if len(config.members_by_name) > 1:
        # A local test cluster has no flags to edit.
        is_local = os.environ.get(LOCAL_CLUSTER_VARIABLE) == config.initial_cluster_token
        return replace(config, starts_as_new=config.initial_cluster_state == "new" and not is_local)
    return replace(config, founded_ids=(config.cluster_id, config.cluster_id_of_urls))


def founds_alone(config: ServerConfig, node: Node, record: store_pb2.TieBreaker | None) -> bool:
    """Whether other members exist, and this one would create a cluster without them if its disk were empty.

    `record` is the cluster's tie-breaker (`raftkv.node.tie_breaker`), whose existence stops an empty member from
    creating the cluster again; None until the first one is set. A former one can be deleted at any time.
    """
    is_in_use = record is None or record.address == config.tie_breaker
    # A restored cluster has another ID than the flags give, so that its tie-breaker record is not found.
    finds_record = bool(config.tie_breaker) and is_in_use and node.cluster_id in config.founded_ids
    started_count = sum(bool(member.clientURLs) for member in node.members)
    return bool(config.founded_ids) and not finds_record and started_count > 1


async def warn_of_founding_flags(
    config: ServerConfig, node: Node, record: Callable[[], store_pb2.TieBreaker | None]
) -> None:
    """Log the warning of `raftkv doctor` and its remedy once, when `founds_alone` applies."""
    while not node.stopped.done():
        if founds_alone(config, node, record()):
            note = founding_note(config.name, node.raft.node_id, node.members)
            log.warning("%s: %s", note.what, note.mend)
            return
        await asyncio.sleep(CHECK_INTERVAL_S)
