"""Tells a client whether history that it has seen is gone. No I/O.

A restore, `--force-new-cluster` and a start from a copied data directory each begin a new *timeline*, and the store
records the *branch*: the last revision that it shares with the old one.

    timeline A   ──────────────● 100 ─ ─ ─ ─ ─ 400      lost
    timeline B                 └────────────────────── 900

A client that has seen revision 400 of A is told. One that has seen only 100 continues. Restarts, elections and members
that fetch lost data from their peers begin no timeline. The ID of a timeline is that of its cluster, except after
`--force-new-cluster` or a copied directory. A backup archive numbers its timelines by itself, because a gap in its log
also begins one.

The store itself refuses lost revisions, and ends leases (`raftkv.state.machine.jumps`). This check of watches covers
what it cannot see:

- A restore with `--keep-revision` that has lost writes nevertheless.
- A cluster that was created again with the same flags. It has the same ID, but another *founder*: the random mark of
  its first leader (`raftkv.lineage`).
- A restored etcd, or a disk that was rolled back, as long as it is behind the client. On the same timeline, the server
  might only lag, so a linearizable read decides.

Servers name their branches when they accept a watch. Other responses from which the client can take a revision name
their timeline, because a new watch can begin at that revision.

Source: PostgreSQL's manual, "Timelines".
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final

from raftkv.pb import rpc_pb2, store_pb2

_GONE_BACK: Final = "the store has gone back to revision {}, as after a restore, but this client has seen revision {}"


def timeline_of(cluster_id: int, branches: Sequence[store_pb2.Branch]) -> int:
    return branches[-1].timeline if branches else cluster_id


def add_branches(
    header: rpc_pb2.ResponseHeader, branches: Sequence[store_pb2.Branch], founder: int = 0
) -> rpc_pb2.ResponseHeader:
    """Add fields to a header that etcd's API lacks. Its clients and the JSON gateway ignore them."""
    if branches or founder:
        header.MergeFromString(store_pb2.Branches(branches=branches, founder=founder).SerializeToString())
    return header


def add_origins(
    header: rpc_pb2.ResponseHeader, branches: Sequence[store_pb2.Branch], sources: Sequence[int]
) -> rpc_pb2.ResponseHeader:
    """Name the timelines and clusters whose data this cluster continues."""
    origins = (header.cluster_id, *(one.parent for one in branches), *sources)
    header.MergeFromString(store_pb2.Branches(origins=origins).SerializeToString())
    return header


def origins_in(header: rpc_pb2.ResponseHeader) -> frozenset[int] | None:
    """Return what `add_origins` has named, apart from the cluster itself; None if the server names nothing."""
    origins = _branches_in(header).origins
    return frozenset(origins) - {header.cluster_id} if origins else None


def _branches_in(header: rpc_pb2.ResponseHeader) -> store_pb2.Branches:
    return store_pb2.Branches.FromString(header.SerializeToString())


def last_branch(header: rpc_pb2.ResponseHeader) -> store_pb2.Branch | None:
    branches = _branches_in(header).branches
    return branches[-1] if branches else None


class SeenHistory:
    """The highest revision that a client has seen of each timeline. Any thread may use it.

    Args:
        on_loss: called with the reason, once for each timeline that a watch has seen beyond its branch.

    Attributes:
        timeline: that of the last response; 0: unknown.
        ancestors: timelines from which those that the client has seen are known to descend.
        branches: those of the server that has last accepted a watch.
    """

    def __init__(self, on_loss: Callable[[str], object] = str) -> None:
        self.timeline = 0
        self.ancestors: set[int] = set()
        self.branches: Sequence[store_pb2.Branch] = ()
        self._on_loss = on_loss
        self._revisions: dict[int, int] = {}
        self._reported: set[tuple[int, int]] = set()

    def revision_in(self, timeline: int) -> int:
        return self._revisions.get(timeline, 0)

    def knows(self, timeline: int) -> bool:
        return timeline in self._revisions or timeline in self.ancestors

    def note(self, timeline: int, revision: int) -> None:
        """Record a response. Some proxies name no cluster, which gives the timeline 0."""
        if timeline and revision > self._revisions.get(timeline, -1):
            self._revisions[timeline] = revision
        self.timeline = timeline or self.timeline

    def note_header(self, header: rpc_pb2.ResponseHeader) -> None:
        """Record a response that is not part of a batch of requests, if it names its timeline."""
        if branches := _branches_in(header).branches:
            self.note(branches[-1].timeline, header.revision)
            self.ancestors.add(branches[-1].parent)

    def report_loss(self, timeline: int, founder: int, why: str) -> None:
        """`founder` is that of the current store. It tells apart the clusters that were created with the same flags."""
        if (timeline, founder) not in self._reported:
            self._reported.add((timeline, founder))
            self._on_loss(why)


class WatchTimeline:
    """The timeline of one watch. Its start revision is taken to be from the timeline that the client has last seen.

    Attributes:
        unreached_revision: one that the watch has seen, and that its server lacked when it accepted the watch; 0: none.
    """

    def __init__(self, history: SeenHistory) -> None:
        self.unreached_revision = 0
        self._history = history
        self._timeline = history.timeline
        self._founder = 0

    def begin_now(self) -> None:
        """Record that the watch begins at the revision of the client's last response."""
        self._timeline = self._history.timeline

    def check(self, header: rpc_pb2.ResponseHeader, *, start_revision: int, received_revision: int) -> str:
        """Record that a server has accepted the watch. Returns why it lacks what the watch has seen, or an empty string."""
        history, named, timeline = self._history, _branches_in(header), self._timeline
        # The start revision can be in the future.
        seen = received_revision or min(start_revision - 1, history.revision_in(timeline))
        present = timeline_of(header.cluster_id, named.branches)
        history.note(present, header.revision)
        history.ancestors.update(one.parent for one in named.branches)
        history.branches = named.branches
        if self._founder and named.founder not in (0, self._founder):
            why = "the store has gone back, because its cluster was created again or replaced"
        elif present and timeline not in (0, present) and seen > (shared := _shared(header, named.branches, timeline)):
            why = _GONE_BACK.format(shared, max(seen, history.revision_in(timeline)))
        else:
            self._timeline, self._founder = present or timeline, named.founder or self._founder
            self.unreached_revision = seen if seen > header.revision else 0
            return ""
        history.report_loss(timeline, named.founder, why)
        return why

    def check_read(self, revision: int) -> str:
        """Like `check`, for the revision of a linearizable read at that server."""
        if revision >= self.unreached_revision:
            return ""
        why = _GONE_BACK.format(revision, self.unreached_revision)
        self._history.report_loss(self._timeline, self._founder, why)
        return why


def _shared(header: rpc_pb2.ResponseHeader, branches: Sequence[store_pb2.Branch], timeline: int) -> int:
    """Return the last revision that the server can share with another timeline.

    One that it does not know is that of etcd, or of an earlier restore, whose own revisions the server has skipped.
    """
    last = branches[-1].revision if branches else header.revision
    return next((one.revision for one in branches if one.parent == timeline), last)
