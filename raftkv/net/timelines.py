"""Tells a client whether history that it has seen is gone, after a restore or `--force-new-cluster`. No I/O.

Each of these begins a new *timeline*, and the store records the *branch*: the last revision that it shares with the old one.

    timeline A   ──────────────● 100 ─ ─ ─ ─ ─ 400      lost
    timeline B                 └────────────────────── 900

A client that has seen revision 400 of A is told, even if B has passed 400 since. One that has seen only 100 continues.
Restarts, elections and rebuilt members begin no timeline. The ID of a timeline is that of its cluster, except after a force.
A backup archive numbers its timelines by itself, because a gap in its log also begins one.

Servers name their branches when they accept a watch or renew a lease, so that neither continues unchecked. A watch then
ends with `Compacted`, and a lease is lost. Mirrors, locks, elections and jobs are built on these two. Other responses
from which the client can take a revision name their timeline, because a new watch can begin at that revision.

etcd and cluster versions below 12 record no branches. There, only another cluster ID with a lower revision shows a loss.

Source: PostgreSQL's manual, "Timelines".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from raftkv.pb import rpc_pb2, store_pb2

BUMP = "--bump-revision 1000000000 --mark-compacted"
FORCE = f"--force-new-cluster {BUMP}"
"""The flags for any advice to force a new cluster."""
WITHOUT_BUMP = (
    "revisions and fencing tokens are used a second time, and watches of etcd's clients can miss events; "
    f"{BUMP} prevents this"
)
"""The warning of a restore or a force without these flags."""


def timeline_of(cluster_id: int, branches: Sequence[store_pb2.Branch]) -> int:
    return branches[-1].timeline if branches else cluster_id


def add_branches(header: rpc_pb2.ResponseHeader, branches: Sequence[store_pb2.Branch]) -> rpc_pb2.ResponseHeader:
    """Add fields to a header that etcd's API lacks. Its clients and the JSON gateway ignore them."""
    if branches:
        header.MergeFromString(store_pb2.Branches(branches=branches).SerializeToString())
    return header


def _branches_in(header: rpc_pb2.ResponseHeader) -> Sequence[store_pb2.Branch]:
    return store_pb2.Branches.FromString(header.SerializeToString()).branches


class SeenHistory:
    """The highest revision that a client has seen of each timeline. Any thread may use it.

    Args:
        on_loss: called with the reason, once for each timeline that the client has seen beyond its branch.

    Attributes:
        timeline: that of the last response; 0: unknown.
    """

    def __init__(self, on_loss: Callable[[str], object] = str) -> None:
        self.timeline = 0
        self._on_loss = on_loss
        self._revisions: dict[int, int] = {}
        self._reported: set[int] = set()

    @property
    def first_timeline(self) -> int:
        return next(iter(self._revisions), 0)

    def revision_in(self, timeline: int) -> int:
        return self._revisions.get(timeline, 0)

    def note(self, timeline: int, revision: int) -> None:
        """Record a response. Some proxies name no cluster, which gives the timeline 0."""
        if timeline and revision > self._revisions.get(timeline, -1):
            self._revisions[timeline] = revision
        self.timeline = timeline or self.timeline

    def note_header(self, header: rpc_pb2.ResponseHeader) -> None:
        """Record a response outside a batch, if it names its timeline."""
        if branches := _branches_in(header):
            self.note(branches[-1].timeline, header.revision)

    def check(self, header: rpc_pb2.ResponseHeader, timeline: int, revision: int) -> tuple[int, str]:
        """Record the header of an accepted watch or a renewal, and look for a position that was seen earlier.

        Returns:
            The server's timeline; and why its history lacks `revision` of `timeline`, or an empty string.
        """
        branches = _branches_in(header)
        present = timeline_of(header.cluster_id, branches)
        self.note(present, header.revision)
        if not (present and timeline) or present == timeline:
            return present or timeline, ""
        shared = next((one.revision for one in branches if one.parent == timeline), 0) if branches else header.revision
        if revision <= shared:
            return present, ""
        point = f"revision {shared}" if shared and branches else "an earlier state"
        seen = max(revision, self.revision_in(timeline))
        why = f"the store has gone back to {point}, as after a restore, but this client has seen revision {seen}"
        if timeline not in self._reported:
            self._reported.add(timeline)
            self._on_loss(why)
        return present, why
