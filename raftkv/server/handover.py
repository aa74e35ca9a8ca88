"""Moves the clients of a stopping member to other members, a few at a time.

    │ a GOAWAY for each connection ──────────────► │ pause │ each stream ends ─► │ the node stops
    │ ports closed                                 │ ports open                  │

The member serves as usual meanwhile. A client that has received its GOAWAY connects elsewhere, and still gets events and
renewals on its old streams. When these end, it only has to open new ones. If all clients left together, they would
get nothing while they wait for their TLS handshakes, and lose their leases.

The ports are closed so that a balancer does not send the same clients back. A client that still dials after the last
GOAWAY has found no other member, and is served again until the node stops.

There is no handover if the other running voters are no majority, or while this member refuses requests. Connections to
Unix sockets do not count.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import Final

log = logging.getLogger("raftkv.server")

FEW_CONNECTIONS: Final = 32
"""Other members accept this many clients at once, so they need no handover."""
CONNECTION_S: Final = 0.007
"""Duration of a handover for each connection."""
HANDOVER_MAX_S: Final = 6.5
"""With the rest of a stop, this stays below the 10 s after which Docker kills a container by default."""
GOAWAY_SHARE: Final = 0.65
PAUSE_SHARE: Final = 0.1
STEP_S: Final = 0.02

Actions = Sequence[Callable[[], None]]


async def hand_over_clients(
    goaways: Actions,
    stream_ends: Callable[[], Actions],
    *,
    reopen: Callable[[], Awaitable[None]],
    is_useful: Callable[[], bool],
    within_s: float,
) -> None:
    """Send the GOAWAYs, and then end the streams, both at an even pace.

    Args:
        goaways: a function for each connection, which asks its client to connect elsewhere.
        stream_ends: returns a function for each open stream, which ends it.
        reopen: accepts connections again.
        is_useful: the handover ends as soon as this returns False.
        within_s: maximum duration.
    """
    duration_s = min(within_s, CONNECTION_S * len(goaways))
    if duration_s <= 0:
        return
    log.info("handing %d connections over to other members, for up to %.1f s", len(goaways), duration_s)
    await _spread(goaways, GOAWAY_SHARE * duration_s, is_useful)
    old_streams = stream_ends()
    if is_useful():
        await reopen()
    await _spread((), PAUSE_SHARE * duration_s, is_useful)
    if not is_useful():
        log.info("the handover ends early: no client remains, or no quorum can receive them")
        return
    await _spread(old_streams, (1 - GOAWAY_SHARE - PAUSE_SHARE) * duration_s, is_useful)


async def _spread(actions: Actions, duration_s: float, is_useful: Callable[[], bool]) -> None:
    now = asyncio.get_running_loop().time
    began, done_count, share = now(), 0, 0.0
    while share < 1 and is_useful():
        await asyncio.sleep(STEP_S)
        share = min(1.0, (now() - began) / duration_s)
        due_count = int(share * len(actions))
        for action in actions[done_count:due_count]:
            action()
        done_count = due_count
