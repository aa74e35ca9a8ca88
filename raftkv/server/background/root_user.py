"""A member with `--secret-file` turns authentication on. Until then, it accepts only holders of that secret.

Each step can be repeated, so all members may try at once. The initial state cannot contain root instead, because a
member that joins later replays the log on an empty one.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.server.calls.context import Context
from raftkv.server.calls.responses import submit_command
from raftkv.state.auth import THE_NODE, UserTable
from raftkv.state.auth.users import ROOT

log = logging.getLogger("raftkv.server")

STEP_S: Final = 5.0
RETRY_S: Final = 0.05
CHECK_INTERVAL_S: Final = 1.0
"""While a cluster migrates to `--secret-file`, a member that still has a port without TLS can turn authentication off
again.
"""


async def keep_authentication_on(node: Node, applied: Callable[[], UserTable]) -> None:
    """Add root, grant it its role, and enable authentication, whenever the `applied` users show that it is off."""
    while not node.stopped.done():
        if applied().is_on:
            await asyncio.sleep(CHECK_INTERVAL_S)
            continue
        try:
            await _take_next_step(node)
        except RequestError as error:  # There is no quorum yet, or another member was faster.
            log.debug("cannot enable authentication yet: %s", error)
            await asyncio.sleep(RETRY_S)


async def _take_next_step(node: Node) -> None:
    users = await node.read(lambda machine: machine.records.users, timeout_s=STEP_S)
    if not users.is_on:
        await submit_command(node, store_pb2.Command(auth=_next_change(users)), Context(THE_NODE, STEP_S))


def _next_change(users: UserTable) -> store_pb2.AuthChange:
    if ROOT not in users.users:
        return store_pb2.AuthChange(user_add={"name": ROOT, "options": {"no_password": True}})
    if ROOT not in users.users[ROOT].roles:
        return store_pb2.AuthChange(user_grant_role={"user": ROOT, "role": ROOT})
    return store_pb2.AuthChange(enable={})
