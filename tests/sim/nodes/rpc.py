"""Calls to a node's process: by clients, and by nodes that forward a request to their leader.

Requests and responses take time. If no response arrives in time, the outcome is unknown.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

from raftkv.errors import STOPPED, Outcome, RequestError, Unavailable
from tests.sim.world import World

if TYPE_CHECKING:
    from tests.sim.nodes.member import Member

HOP = 200
"""Time for one direction, in microseconds."""
GRACE_S = 0.01
"""The caller waits this much longer than the timeout that it sends."""

Job = Callable[["Member"], Awaitable[Any]]


async def call(world: World, member: Member, job: Job, timeout_s: float) -> Any:
    """Run `job` in a node's process. Raises RequestError."""
    loop: Any = asyncio.get_running_loop()
    reply = loop.create_future()
    timer = loop.call_later(timeout_s + GRACE_S, _give_up, reply)
    world.after(world.about(HOP), _arrive, world, member, job, reply)
    try:
        return await reply
    finally:
        timer.cancel()


def _arrive(world: World, member: Member, job: Job, reply: asyncio.Future[Any]) -> None:
    if not member.is_up:
        _settle(reply, Unavailable(STOPPED, outcome=Outcome.NOT_APPLIED))
        return
    context = member.process.context.copy()
    context.run(member.loop.create_task, _serve(world, member, job, reply), context=context)


async def _serve(world: World, member: Member, job: Job, reply: asyncio.Future[Any]) -> None:
    """The server's part, in the node's process."""
    try:
        result = await job(member)
    except RequestError as error:
        result = error
    world.after(world.about(HOP), _settle, reply, result)


def _settle(reply: asyncio.Future[Any], result: Any) -> None:
    if reply.done():
        return
    if isinstance(result, RequestError):
        reply.set_exception(result)
        reply.exception()  # The caller may have died and never retrieve the exception.
    else:
        reply.set_result(result)


def _give_up(reply: asyncio.Future[Any]) -> None:
    _settle(reply, Unavailable("nothing was heard of it", outcome=Outcome.UNKNOWN))
