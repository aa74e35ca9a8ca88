"""Tells a member from a clone: a second process that runs with a copy of the member's data.

The data cannot show the difference, because a clone looks like the member after a restart. The address does: **a member
is the process that answers at its peer URL.** A peer that this node has dialed is therefore the member. A caller with a
new run ID (a random ID of its process) is checked by a call to the member's address:

    this run answers        it is the member
    another run answers     it is a clone
    nothing answers         it is a clone if another run is connected. Otherwise, it is the member if it listens at
                            this address, or if the member has moved

The last row is for networks in which only one side can open connections, and for outdated peer URLs. A member counts as
moved if its address has not answered for `MOVED_AFTER_S`, and the caller has all entries that the member last reported
as committed.
A caller without an address of its own does not wait if the member has a host name: pods move faster than their names.

In the messages, `claim` is the summary of a member's log. Its *founder* tells apart two clusters with the same IDs
(`raftkv.lineage`). A `Roster` is a member table with the identity of its sender (`discovery`).

A clone is refused before its data is compared or recorded, so the member stays valid. A clone that finds out what it is
marks its directory and stops (`CloneError`), so that it cannot count as moved when the member is down later.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from shlex import quote
from typing import Final

from raftkv.errors import DataDirError, PeerError, RequestError
from raftkv.lineage import founder_of, is_stranger
from raftkv.net.addresses import host_of
from raftkv.net.lookup import is_ip_address
from raftkv.pb import peer_pb2
from raftkv.raft.types import NodeId
from raftkv.transport.dialing import ClientContext
from raftkv.transport.handshake import Histories
from raftkv.transport.link import PeerLink
from raftkv.transport.peer_calls import call_peer

log = logging.getLogger("raftkv.transport")

ANSWER_S: Final = 10.0
"""Time for an answer from the member's address."""
CLONE_CHECK_S: Final = 0.5
"""The same time for a caller that listens at this address, and the time for an open stream to show signs of life."""
MOVED_AFTER_S: Final = 5.0
"""Longer than a restart of the member, and than the time in which another peer tells a clone what it is."""
CLONES_MAX: Final = 256
"""Number of run IDs of clones that are kept. A clone whose ID was dropped is checked like a new caller."""
ANOTHER_RUNS: Final = "another node runs as this member"
TO_TEST_A_COPY: Final = "to test a copy, use raftkv snapshot save --data-dir and raftkv snapshot restore"


class CloneError(DataDirError):
    """Another process runs at the address of this member."""

    def __init__(self, data_dir: Path, evidence: str) -> None:
        super().__init__(f"{data_dir}: {ANOTHER_RUNS}, {evidence}, so this data is a copy; {TO_TEST_A_COPY}")


class CloneCheck:
    """Checks the callers of one node."""

    def __init__(self, histories: Histories, tls: ClientContext | None) -> None:
        self._histories = histories
        self._tls = tls
        self._clones: deque[int] = deque(maxlen=CLONES_MAX)
        """Runs that have called while their member ran. They stay refused while the member is down or cut off."""
        self._moving: dict[NodeId, tuple[tuple[int, int], float]] = {}
        """For each member: its last accepted run and the run that calls from elsewhere, and since when it does."""

    async def check(self, link: PeerLink, hello: peer_pb2.Hello, *, is_stream: bool) -> None:
        """Raises PeerError unless the caller is the member of `link`.

        `is_stream` is False for a snapshot, and for a stream that replaces one which this node has opened.
        """
        if self._histories.is_recorded(hello):
            # A clone of a host's memory has the member's run ID. The member never opens a second stream.
            if is_stream and await _is_alive(link):
                raise PeerError(_another_runs(link))
            return
        listens_there = not set(link.peer.urls).isdisjoint(hello.place.peer_urls)
        is_moved_pod = awaits_name(link.peer.urls, hello.place.peer_urls)
        timeout_s = CLONE_CHECK_S if listens_there or is_moved_pod else ANSWER_S
        answer = await ask_member(link, hello.cluster_id, self._tls, timeout_s, founder_of(hello.claim))
        if answer is not None and answer.run_id == hello.run_id:
            return
        is_other = answer is not None
        if hello.run_id not in self._clones and (is_other or (await _is_alive(link) and link.run_id != hello.run_id)):
            self._clones.append(hello.run_id)
        if hello.run_id in self._clones or (link.is_connected and link.run_id != hello.run_id):
            raise PeerError(_another_runs(link))
        if not listens_there:
            self._check_move(link, hello, 0.0 if is_moved_pod else MOVED_AFTER_S)

    def _check_move(self, link: PeerLink, hello: peer_pb2.Hello, wait_s: float) -> None:
        """Raises PeerError unless the member counts as moved. Two callers that compete keep each other out."""
        now, runs = asyncio.get_running_loop().time(), (link.run_id, hello.run_id)
        if link.node not in self._moving or self._moving[link.node][0] != runs:
            self._moving[link.node] = runs, now
        silent = f"{link.name} does not answer at {', '.join(link.peer.dials)}"
        advice = f"if the member has moved, run raftkv member update {quote(link.name)} --peer-urls=URLS"
        if link.summary is not None and hello.claim.last_index < link.summary.commit_index:
            raise PeerError(f"{silent}, and this node has an older copy of its data; {advice}")
        if now < self._moving[link.node][1] + wait_s:
            raise PeerError(f"{silent}, so this node might be a copy of it, and waits {wait_s:g} s; {advice}")
        log.warning("%s, but has called from elsewhere; %s", silent, advice)


def awaits_name(member_urls: Collection[str], listened_urls: Collection[str]) -> bool:
    """Whether a node has no address of its own, and its member has a host name, which might not lead to it yet."""
    return not listened_urls and not any(is_ip_address(host_of(url)) for url in member_urls)


async def ask_member(
    link: PeerLink, cluster_id: int, tls: ClientContext | None, timeout_s: float, founder: int
) -> peer_pb2.Roster | None:
    """Call all addresses of a member, and return the first answer that is not from a different member."""
    calls = [
        asyncio.create_task(ask_who_runs(address, cluster_id, link.node, tls, timeout_s, founder))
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
    address: str, cluster_id: int, member: int, tls: ClientContext | None, timeout_s: float, founder: int
) -> peer_pb2.Roster | None:
    """Return the answer of the process that runs as `member` at an address; None if none answers in time."""
    with suppress(PeerError, RequestError, TimeoutError):
        async with asyncio.timeout(timeout_s):
            answer: peer_pb2.Roster = await call_peer(address, "Meet", peer_pb2.Roster(), timeout_s=timeout_s, tls=tls)
        if answer.cluster_id == cluster_id and answer.sender == member and not is_stranger(answer.claim, founder):
            return answer
    return None


async def _is_alive(link: PeerLink) -> bool:
    """Whether the member's stream answers. If the member's host has restarted, the ping ends the stream."""
    if (stream := link.stream) is None:
        return False
    signs = stream.connection.signs_of_life
    stream.ping()
    await asyncio.wait([stream.ended], timeout=CLONE_CHECK_S)
    return not stream.ended.done() and stream.connection.signs_of_life != signs


def _another_runs(link: PeerLink) -> str:
    return f"{ANOTHER_RUNS}: {link.name} at {', '.join(link.peer.dials)}"
