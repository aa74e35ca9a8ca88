"""Reports the use of login tokens to the cluster, so that a token in use does not expire when a node fails."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from typing import Final

from raftkv.errors import RequestError
from raftkv.node import Node
from raftkv.pb import store_pb2
from raftkv.state.auth import THE_NODE

log = logging.getLogger("raftkv.server")

POLL_INTERVAL_S: Final = 1.0
SUBMIT_TIMEOUT_S: Final = 5.0
DIGESTS_MAX: Final = 10_000
"""Maximum number of login tokens that a node reports as used in one log entry."""


async def report_used_tokens(
    node: Node, take_used: Callable[[], list[bytes]], *, every_ms: Callable[[], float]
) -> None:
    """Regularly report the login tokens that clients have used at this node, until the task is cancelled.

    Args:
        node: this node.
        take_used: returns the digests of the tokens used since the last call.
        every_ms: returns the interval, which shrinks if another member issues tokens with a shorter TTL.
    """
    used: dict[bytes, None] = {}
    while True:
        waited_s = 0.0
        while (step_s := min(POLL_INTERVAL_S, max(1.0, every_ms()) / 1000 - waited_s)) > 0:
            await asyncio.sleep(step_s)
            waited_s += step_s
        used |= dict.fromkeys(take_used())
        waiting = list(used)
        for first in range(0, len(waiting), DIGESTS_MAX):
            told = waiting[first : first + DIGESTS_MAX]
            command = store_pb2.Command(tokens_used=store_pb2.TokensUsed(digests=told))
            commands = store_pb2.BatchRequest(commands=(command,)).SerializeToString()
            try:
                await node.submit(commands, 1, caller=THE_NODE, timeout_s=SUBMIT_TIMEOUT_S)
            except RequestError as error:
                log.debug("the use of %d tokens is reported later: %s", len(told), error)
            else:
                for digest in told:
                    del used[digest]
