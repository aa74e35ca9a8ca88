"""Notices flags with which a member would create a second cluster after the loss of its disk.

The first member of a cluster that grew by `--join` names no other member. With an empty disk and a cut link, it cannot
distinguish its return from a first start, so only other flags help.
"""

from __future__ import annotations

import asyncio
import logging
from dataclasses import replace
from typing import Final

from raftkv.config import ServerConfig
from raftkv.diagnosis.doctor.lineage import founding_note
from raftkv.node import Node

log = logging.getLogger("raftkv.server")

LOOK_S: Final = 5.0


def with_founded_ids(config: ServerConfig, *, join: str) -> ServerConfig:
    """Fill in `founded_ids`. Call it with the operator's flags, before a join or a rebuild replaces them."""
    if join or config.initial_cluster_state != "new" or len(config.members_by_name) > 1:
        return config
    return replace(config, founded_ids=(config.cluster_id, config.cluster_id_of_urls))


def founds_alone(config: ServerConfig, node: Node) -> bool:
    """Whether other members exist, and this one would create a cluster without them if its disk were empty."""
    # A restored cluster has another ID than the flags give, so that its tie-breaker record is not found.
    finds_record = bool(config.tie_breaker) and node.cluster_id in config.founded_ids
    started_count = sum(bool(member.clientURLs) for member in node.members)
    return bool(config.founded_ids) and not finds_record and started_count > 1


async def warn_of_founding_flags(config: ServerConfig, node: Node) -> None:
    """Log the doctor's note once, when it applies."""
    while not node.stopped.done():
        if founds_alone(config, node):
            note = founding_note(config.name, node.raft.node_id, node.members)
            log.warning("%s: %s", note.what, note.mend)
            return
        await asyncio.sleep(LOOK_S)
