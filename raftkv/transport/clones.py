"""Tells a member from a clone: a second process that runs with a copy of the member's data.

The data cannot show the difference, because a clone looks like the member after a restart. The address does: **a member
is the process that answers at its peer URL.** A peer that this node has dialed is therefore the member. A caller with a
new run ID is checked by a call to the member's address:

    this run answers        it is the member
    another run answers     it is a clone
    nothing answers         it is a clone, unless it listens at this address, and no other run is connected

The exception in the last row is for networks in which only one side can open connections. A caller of a release before
cluster version 9 does not say where it listens, and is assumed to listen at the member's address.

A clone is refused before its data is compared or recorded, so the member stays valid.
"""

from __future__ import annotations

import asyncio
from collections import deque
from contextlib import suppress
from shlex import quote
from typing import Final

from raftkv.errors import PeerError, RequestError
from raftkv.pb import peer_pb2
from raftkv.transport.dialing import ClientContext
from raftkv.transport.handshake import Histories
from raftkv.transport.link import PeerLink
from raftkv.transport.peer_calls import call_peer

ANSWER_S: Final = 10.0
"""Time for an answer from the member's address."""
DOUBT_S: Final = 0.5
"""The same time for a caller that listens at this address, and the time for an open stream to show signs of life."""
CLONES_MAX: Final = 256
"""Number of run IDs of clones that are kept. A clone whose ID was dropped is checked like a new caller."""
ANOTHER_RUNS: Final = "another node runs as this member"


class CloneCheck:
    """Checks the callers of one node."""

    def __init__(self, histories: Histories, tls: ClientContext | None) -> None:
        self._histories = histories
        self._tls = tls
        self._clones: deque[int] = deque(maxlen=CLONES_MAX)
        """Runs that have called while their member ran. They stay refused while the member is down or cut off."""

    async def check(self, link: PeerLink, hello: peer_pb2.Hello, *, is_stream: bool) -> None:
        """Raises PeerError unless the caller is the member of `link`. `is_stream` is False for a snapshot."""
        if self._histories.is_recorded(hello):
            # A clone of a machine's memory has the member's run ID. The member never opens a second stream.
            if is_stream and await _is_alive(link):
                raise PeerError(_another_runs(link))
            return
        listens_there = not hello.HasField("place") or not set(link.peer.urls).isdisjoint(hello.place.peer_urls)
        answer = await self._ask(link, hello.cluster_id, DOUBT_S if listens_there else ANSWER_S)
        if answer is not None and answer.sender and answer.run_id == hello.run_id:
            return
        is_other = answer is not None and (bool(answer.sender) or hello.HasField("place"))
        if hello.run_id not in self._clones and (is_other or (await _is_alive(link) and link.run_id != hello.run_id)):
            self._clones.append(hello.run_id)
        if hello.run_id in self._clones or (link.is_connected and link.run_id != hello.run_id):
            raise PeerError(_another_runs(link))
        if not listens_there:
            raise PeerError(
                f"{link.name} does not answer at {', '.join(link.peer.dials)}, so this node might be a copy of it; "
                f"if the member has moved, run raftkv member update {quote(link.name)} --peer-urls=URLS"
            )

    async def _ask(self, link: PeerLink, cluster_id: int, timeout_s: float) -> peer_pb2.Roster | None:
        """Call all addresses of a member, and return the first answer that is not from a different member."""
        calls = [
            asyncio.create_task(ask_who_runs(address, cluster_id, link.node, self._tls, timeout_s))
            for address in filter(None, (*link.peer.dials, link.peer.elsewhere))
        ]
        try:
            for call in asyncio.as_completed(calls):
                if (answer := await call) is not None:
                    return answer
            return None
        finally:
            for task in calls:
                task.cancel()


async def ask_who_runs(
    address: str, cluster_id: int, member: int, tls: ClientContext | None, timeout_s: float
) -> peer_pb2.Roster | None:
    """Return the answer of the process that runs as `member` at an address; None if none answers in time."""
    with suppress(PeerError, RequestError, TimeoutError):
        async with asyncio.timeout(timeout_s):
            answer: peer_pb2.Roster = await call_peer(address, "Meet", peer_pb2.Roster(), timeout_s=timeout_s, tls=tls)
        if answer.cluster_id == cluster_id and answer.sender in (0, member):
            return answer
    return None


async def _is_alive(link: PeerLink) -> bool:
    """Whether the member's stream answers. If the member's host has restarted, the ping ends the stream."""
    if (stream := link.stream) is None:
        return False
    signs = stream.carrier.signs_of_life
    stream.ping()
    await asyncio.wait([stream.ended], timeout=DOUBT_S)
    return not stream.ended.done() and stream.carrier.signs_of_life != signs


def _another_runs(link: PeerLink) -> str:
    return f"{ANOTHER_RUNS}: {link.name} at {', '.join(link.peer.dials)}"
