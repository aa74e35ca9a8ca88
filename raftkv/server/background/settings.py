"""Stores the cluster settings from this node's flags, unless the cluster already has these settings.

The settings are the number of voters (`--voters`), and the time after which a lost one is replaced (`--replace-after`).
`Profiles` has the flags that the other members have reported.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import Final

from raftkv.config import ServerConfig
from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.pb.settings_pb2 import ClusterSettings, SettingsChange, SettingsResponse
from raftkv.raft.quorum import has_quorum
from raftkv.raft.types import Membership, NodeId
from raftkv.server.profiles import Profiles
from raftkv.state.auth import THE_NODE

log = logging.getLogger("raftkv.server")

POLL_INTERVAL_S: Final = 0.2
CONSENT_POLL_INTERVAL_S: Final = 1.0
SUBMIT_S: Final = 5.0
FLAG_WAIT_S: Final = 30.0
"""A joining member waits this long for `--voters` to be stored. A member that never starts can prevent that for good."""


def settings_in(config: ServerConfig) -> ClusterSettings:
    """Return the cluster settings that are given by the flags of a node."""
    after_s = config.replace_after_s
    return ClusterSettings(voters=config.voters, replace_after_ms=None if after_s is None else round(after_s * 1000))


async def store_initial_settings(node: Node, profiles: Profiles, config: ServerConfig) -> None:
    """Store the settings that the cluster does not have yet."""
    wanted = settings_in(config)
    if not wanted.ListFields():
        return
    command = store_pb2.Command(settings=SettingsChange(fields=wanted, only_missing=True))
    commands = store_pb2.BatchRequest(commands=(command,)).SerializeToString()
    while not node.stopped.done():
        try:
            if wanted.voters:
                await _wait_for_consent(node, profiles, wanted.voters)
            (answer,) = await node.submit(commands, 1, caller=THE_NODE, timeout_s=SUBMIT_S)
        except RequestError as error:
            log.debug("the cluster settings cannot be written yet: %s", error)
        else:
            _warn_of_others(wanted, answer)
            return
        await asyncio.sleep(POLL_INTERVAL_S)


async def _wait_for_consent(node: Node, profiles: Profiles, voters: int) -> None:
    """Wait while `--voters` would take the votes of members, and no quorum has this flag. Raises RequestError."""

    def is_held(settings: ClusterSettings, membership: Membership) -> bool:
        return not (settings.HasField("voters") or _has_consent(voters, membership, _flags(node, profiles)))

    has_warned = False
    while is_held(*await node.read(lambda one: (one.records.settings, one.membership), timeout_s=SUBMIT_S)):
        if not has_warned:
            log.warning("--voters %d would demote voters, so it waits until a quorum of them has this flag", voters)
        has_warned = True
        await asyncio.sleep(CONSENT_POLL_INTERVAL_S)


async def wait_for_voters_flag(node: Node, profiles: Profiles) -> None:
    """Wait while some member is about to store its `--voters`. Until then, a joining member would ask for a vote."""
    now = asyncio.get_running_loop().time
    end = now() + FLAG_WAIT_S
    while now() < end and not node.stopped.done():
        with suppress(RequestError):
            settings = await node.read(lambda machine: machine.records.settings, timeout_s=SUBMIT_S)
            flags = _flags(node, profiles)
            is_coming = any(_has_consent(voters, node.raft.membership, flags) for voters in flags.values())
            if settings.HasField("voters") or not is_coming:
                return
        await asyncio.sleep(POLL_INTERVAL_S)


def _flags(node: Node, profiles: Profiles) -> dict[NodeId, int]:
    """Return `--voters` of each member that has this flag."""
    known = {**profiles.peers(), node.raft.node_id: profiles.own()}
    return {member: profile.voters for member, profile in known.items() if profile.voters}


def _has_consent(voters: int, membership: Membership, flags: dict[NodeId, int]) -> bool:
    """Whether `--voters` may be stored: it demotes no voter, or a quorum has the same flag."""
    agreeing = {member for member, flag in flags.items() if flag == voters}
    return voters >= len(membership.voters) or has_quorum(membership, agreeing)


def _warn_of_others(wanted: ClusterSettings, answer: SettingsResponse | RequestError) -> None:
    """Log a warning if this node's flags are ignored because the cluster already has other settings."""
    if isinstance(answer, RequestError):
        log.warning("the cluster settings were refused: %s", answer)
        return
    found = answer.settings
    if wanted.HasField("voters") and wanted.voters != found.voters:
        log.warning(
            "--voters %d is ignored: the cluster keeps %d; raftkv cluster-size changes it", wanted.voters, found.voters
        )
    if wanted.HasField("replace_after_ms") and wanted.replace_after_ms != found.replace_after_ms:
        log.warning(
            "--replace-after %g s is ignored: the cluster has %g s; raftkv cluster-size --replace-after changes it",
            wanted.replace_after_ms / 1000,
            found.replace_after_ms / 1000,
        )
