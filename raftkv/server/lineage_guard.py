"""Compares this member's history and data with those of each peer, and stops the member if they conflict.

`raftkv.lineage` explains how histories are compared, and defines a term's *mark* and a cluster's *founder*. Members
with different histories are never connected. This module collects the facts about such a peer, and carries out the
verdict of `history_conflicts.decide`.

In the messages of peers, a `Claim` is a `LogSummary`, and a `Roster` is a member table with such a summary. A *run* is
one start of a member. A `DataMark` identifies a data directory and its run, and a *clone* is a second process with a
copy of a member's data (`raftkv.transport.clones`).
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Collection
from typing import Final

from raftkv.errors import DataLostError, DivergedError, PeerDataError, PeerError, StorageError
from raftkv.lineage import TERMS_MAX, LogSummary, conflict, founder_of, is_stranger, is_write
from raftkv.node import Node
from raftkv.node.events import Failed
from raftkv.node.kept_log import read_entry
from raftkv.node.membership.transfer import step_down
from raftkv.pb import peer_pb2, report_pb2
from raftkv.raft import Raft, RoleName
from raftkv.raft.quorum import has_quorum
from raftkv.raft.types import NodeId
from raftkv.server.history_conflicts import (
    Differs,
    Facts,
    Misses,
    Refuses,
    Removes,
    Report,
    Verdict,
    WasRemoved,
    decide,
)
from raftkv.server.other_histories import OtherHistories
from raftkv.state.machine import MemberTable, StateMachine
from raftkv.state.machine.skipping import original_checksum
from raftkv.storage import DataDir, DataMark, PeerRecords
from raftkv.storage.peer_records import PeerUrls, why_outdated
from raftkv.system.log_once import LogOnce
from raftkv.transport.clones import CloneError, awaits_name
from raftkv.transport.events import Removed
from raftkv.wire import COUNTER_MAX

log = logging.getLogger("raftkv.server")

ANNOUNCE_S: Final = 1.0
FOUNDER_POLL_INTERVAL_S: Final = 0.05
SERVING_S: Final = 3.0
"""Time for which a node that never had a leader does not campaign after an unconnected peer has reported one."""
RECENT_TERMS: Final = 16
"""Number of terms in a summary sent to a connected peer. The handshake has already compared the whole lineages."""
STILL_SERVE: Final = "the members that it has removed still serve; start it without --force-new-cluster"
LOST_DATA: Final = "it has lost its data: this member has run before, in a cluster with others"


class LineageGuard:
    """Implements `raftkv.transport.handshake.PeerIdentities` and `raftkv.transport.handshake.Histories`, which describe
    most of these methods.

    Args:
        records: the data with which each peer was last accepted.
        peer_urls: returns the peer URLs of the other members, which are recorded when a peer connects.
        is_new: whether this process has created the data directory.
        listened_urls: the peer URLs that lead to this node, as far as its host can tell.

    Attributes:
        held: why this member must not campaign; empty if it may.
    """

    def __init__(
        self,
        node: Node,
        machine: StateMachine,
        data_dir: DataDir,
        records: PeerRecords,
        *,
        peer_urls: Callable[[], PeerUrls],
        is_new: bool,
        listened_urls: Collection[str],
    ) -> None:
        self._node = node
        self._machine = machine
        self._data_dir = data_dir
        self._records = records
        self._peer_urls = peer_urls
        self._is_new = is_new
        self._listened_urls = listened_urls
        self._committed: dict[NodeId, tuple[int, int]] = {}
        """Term and index of the last committed entry of each peer that has this member's history."""
        self._serving_until: dict[NodeId, float] = {}
        """Peers that have a leader but do not connect to this node, each with the time until which this node does not
        campaign. This node might be a clone of the member to which they are connected.
        """
        self._refused_by: dict[NodeId, str] = {}
        """Peers that refuse this member's data, with their reasons."""
        self._refusals: dict[NodeId, report_pb2.Refusal] = {}
        self._diverged: dict[NodeId, float] = {}
        """Peers whose own responses have confirmed a different history, and since when they have had no leader."""
        self._other_histories = OtherHistories()
        self._led_at = math.inf
        """Time at which this member last had a leader, or has started."""
        self._log_once = LogOnce()
        self.held = ""

    async def run(self, announce: Callable[[], None]) -> None:
        """Regularly send this member's summary to its peers."""
        now = asyncio.get_running_loop().time
        has_stepped_down, self._led_at = False, now()
        while not self._node.stopped.done():
            await asyncio.sleep(ANNOUNCE_S)
            if self._node.raft.leader:
                self._led_at = now()
            announce()
            self._require_log()
            if self._refused_by and not has_stepped_down:  # The refusing peer might accept another leader.
                has_stepped_down = await step_down(self._node, timeout_s=ANNOUNCE_S)

    async def record_founder(self) -> None:
        """Record the cluster's first term outside of the database, so that it is known after the database is damaged."""
        while not self._machine.records.applied.index:  # noqa: ASYNC110 - the apply thread has no event for this
            await asyncio.sleep(FOUNDER_POLL_INTERVAL_S)
        first = self._machine.records.lineage.term_at(1)
        if first.mark and first != self._data_dir.first_term:
            await asyncio.to_thread(self._data_dir.record_first_term, first)

    def hold(self, reason: str) -> None:
        """Keep this member from campaigning until this method is called with an empty reason."""
        self.held = reason
        self._require_log()

    def refusals(self) -> list[report_pb2.Refusal]:
        return [self._refusals[member.ID] for member in self._node.members if member.ID in self._refusals]

    def other_histories(self) -> list[report_pb2.OtherHistory]:
        """Return the nodes that have recently served another history while this member served its own."""
        return self._other_histories.current(asyncio.get_running_loop().time())

    # The data of peers ------------------------------------------------------------------------------------------------

    def record_identity(self, hello: peer_pb2.Hello) -> None:
        """Record the data of a peer. Raises PeerDataError if the peer has lost data. Runs on another thread."""
        try:
            self._records.record_identity(hello.sender, _mark_of(hello), hello.earlier_run_ids, list_id=hello.list_id)
            self._records.record_urls(self._peer_urls())
        except StorageError as error:
            self._node.inbox.post(Failed(error))
            raise PeerError("this node's disk has failed") from error

    def forget(self, members: Collection[NodeId]) -> None:
        """Delete the records of removed members. Runs on another thread."""
        try:
            self._records.forget(members)
        except StorageError as error:
            self._node.inbox.post(Failed(error))

    def introduce(self, hello: peer_pb2.Hello) -> None:
        hello.claim.CopyFrom(self.summary())
        if (known := self._records.mark_of(hello.receiver)) is not None:
            hello.receiver_data.CopyFrom(
                peer_pb2.DataMark(data_id=known.data_id, incarnation=known.incarnation, run_id=known.run_id)
            )

    def is_known(self, hello: peer_pb2.Hello) -> bool:
        known = self._records.mark_of(hello.sender)
        return known is not None and known.data_id == hello.data_id

    def is_recorded(self, hello: peer_pb2.Hello) -> bool:
        return self._records.mark_of(hello.sender) == _mark_of(hello)

    def check(self, hello: peer_pb2.Hello) -> str:
        why = self.conflict(hello.claim)
        known = self._records.mark_of(hello.sender)
        outdated = why_outdated(known, _mark_of(hello), hello.earlier_run_ids) if known else ""
        if outdated and not why and hello.HasField("receiver_data"):
            own = self._data_dir
            if why_outdated(_mark_of(hello.receiver_data), own.mark, own.earlier_run_ids):
                why = "each of them had other data when they were last connected"
        if outdated and not (why or self.is_known(hello) or self._node.raft.commit_index) and hello.claim.commit_index:
            why = "one of them has committed entries, and had another data directory when they were last connected"
        if not (why or outdated) and known != _mark_of(hello) and self._has_lost_acknowledged(hello):
            outdated = "it has an older copy of its data, without entries that it has acknowledged"
        if why or outdated:
            refusal = report_pb2.Refusal(member=hello.sender, reason=why or outdated, has_diverged=bool(why))
            self._refusals[hello.sender] = refusal
        if outdated and not why:
            raise PeerDataError(outdated)
        return why

    def _has_lost_acknowledged(self, hello: peer_pb2.Hello) -> bool:
        """Whether a restarted follower lacks entries that it has acknowledged to this leader.

        This detects a follower restored from a copy that was made while it was running, which `PeerRecords` cannot.
        """
        raft, summary = self._node.raft, LogSummary.of(hello.claim)
        follower = raft.status().followers.get(hello.sender)
        if follower is None or summary.term > raft.term:
            return False
        index = follower.match_index
        ours, theirs = self._own().lineage.term_at(index).number, summary.lineage.term_at(index).number
        return summary.last_index < index or (ours != theirs and bool(ours and theirs))

    # The histories of peers -------------------------------------------------------------------------------------------

    def summary(self, *, is_short: bool = False) -> peer_pb2.Claim:
        return self._own(RECENT_TERMS if is_short else TERMS_MAX).message()

    def conflict(self, summary: peer_pb2.Claim) -> str:
        own, other = self._own(), LogSummary.of(summary)
        checksum = _checksum(self._node.raft, other.commit_index) if other.commit_index <= own.firm_index(other) else 0
        # A leader that was resumed from a snapshot of its memory has the same mark, but writes other entries.
        differs = checksum and other.commit_checksum and checksum != other.commit_checksum
        return conflict(own, other) or (f"their committed entries {other.commit_index} differ" if differs else "")

    def accepted(self, peer: NodeId, summary: peer_pb2.Claim) -> None:
        self._refusals.pop(peer, None)
        self._refused_by.pop(peer, None)
        self._diverged.pop(peer, None)
        self._serving_until.pop(peer, None)
        term = LogSummary.of(summary).lineage.term_at(summary.commit_index).number
        self._committed[peer] = (term, summary.commit_index)
        self._require_log()

    def answered(self, peer: NodeId, summary: peer_pb2.Claim) -> None:
        if peer in self._refused_by:
            if self._decide(summary, Refuses()) is Verdict.HAS_LOST_DATA:
                self._stop(DataLostError(f"{self._data_dir.path}: {self._refused_by[peer]}", is_final=True))
        elif summary.is_serving:
            self._serving_until[peer] = asyncio.get_running_loop().time() + SERVING_S
            self._require_log()

    def refused(self, peer: NodeId, why: str) -> bool:
        """If this run has had a leader, a quorum has accepted it, and the peer might have recorded a clone instead.

        This member then stops only if the peer has a leader, and a quorum without those that it refuses (`answered`).
        """
        if not self._node.leader_changes:
            return True
        self._refused_by[peer] = why
        self._log_once(log, why, "a quorum has accepted this member; raftkv doctor says what to do")
        return False

    def cloned(self, source: str) -> None:
        """A run that has had a leader, or that listens at its peer URL, goes on: the peer's table might be outdated."""
        if not self._node.leader_changes and self._own_urls().isdisjoint(self._listened_urls):
            self._stop(CloneError(self._data_dir.path, f"according to {source}"))

    def met(self, roster: peer_pb2.Roster) -> None:
        if roster.claim.is_serving and self._node.raft.leader and (why := self.conflict(roster.claim)):
            self._other_histories.add(roster, why, asyncio.get_running_loop().time())

    def removal(self, source: str, summary: peer_pb2.Claim, *, is_survivor: bool = False) -> Removed | None:
        verdict = self._decide(summary, Removes(is_survivor))
        return None if verdict is Verdict.CONTINUE else Removed(source, is_final=verdict is Verdict.STOP_FOR_GOOD)

    def diverged(self, peer: NodeId, summary: peer_pb2.Claim, why: str, *, has_clone: bool = False) -> None:
        self._refusals[peer] = report_pb2.Refusal(member=peer, reason=why, has_diverged=True)
        now = asyncio.get_running_loop().time()
        self._diverged[peer] = math.inf if summary.is_serving else min(now, self._diverged.get(peer, now))
        self._committed.pop(peer, None)
        self._require_log()
        urls, listened = self._own_urls(), self._listened_urls
        report = Differs(
            has_clone=has_clone and (not urls.isdisjoint(listened) or awaits_name(urls, listened)),
            other_leaderless_s=max(0.0, now - self._diverged[peer]),
        )
        self._differ(self._node.name_of(peer), why, self._decide(summary, report, why))

    def missed(self, roster: peer_pb2.Roster) -> None:
        node, table, own_urls = self._node, MemberTable.of(roster.table), self._own_urls()
        is_same_cluster = roster.cluster_id == node.cluster_id
        if removed := [one for one in table.members if one.ID in node.removed]:
            urls = [url for one in removed for url in one.peerURLs]
            why = self.conflict(roster.claim) if is_same_cluster and roster.sender in node.removed else ""
            if why and (verdict := self._decide(roster.claim, WasRemoved(), why)) is not Verdict.CONTINUE:
                self._differ(", ".join(urls), f"{why}; {STILL_SERVE}", verdict, urls)
            return
        listed = [one for one in table.members if not own_urls.isdisjoint(one.peerURLs)]
        urls = [url for one in table.members if one not in listed for url in one.peerURLs]
        if not (urls and any(one.clientURLs for one in listed)):
            return
        report = Misses(
            is_new=self._is_new,
            is_only_voter=node.raft.membership.voters == {node.raft.node_id},
            is_same_cluster=is_same_cluster,
            has_had_member=table.has_had(node.raft.node_id),
        )
        verdict = self._decide(roster.claim, report)
        if verdict is Verdict.HAS_LOST_DATA:
            self._stop(DataLostError(f"{self._data_dir.path}: {LOST_DATA}", peer_urls=urls, is_final=True))
        elif report.is_only_voter and is_same_cluster and (why := self.conflict(roster.claim)):
            self._differ(", ".join(urls), why, verdict, urls)

    def _decide(self, summary: peer_pb2.Claim, report: Report, why: str = "") -> Verdict:
        """Return the verdict about a peer. `Verdict.PROVE` is carried out here, and becomes `Verdict.CONTINUE`."""
        membership = self._node.raft.membership  # It has no voters until a joining member has the leader's log.
        agreeing = set(membership.members) - self._diverged.keys()
        facts = Facts(
            own=self._own(),
            other=LogSummary.of(summary),
            conflict=why or self.conflict(summary),
            is_stranger=is_stranger(summary, founder_of(self.summary(is_short=True))),
            is_alone=len(self._node.members) == 1,
            has_quorum_left=bool(membership.voters) and has_quorum(membership, agreeing),
            has_had_leader=bool(self._node.leader_changes),
            leaderless_s=max(0.0, asyncio.get_running_loop().time() - self._led_at),
        )
        verdict = decide(facts, report)
        if verdict is not Verdict.PROVE:
            return verdict
        self._node.mark_term()
        return Verdict.CONTINUE

    def _differ(self, name: str, why: str, verdict: Verdict, peer_urls: Collection[str] = ()) -> None:
        """Log that the peer `name` has another history, or stop this member, as the verdict requires."""
        text = f"this member and {name} have different histories: {why}"
        if verdict is Verdict.CONTINUE:
            self._log_once(log, text, "they exchange no data; raftkv doctor says what to do")
        else:
            is_final = verdict is Verdict.STOP_FOR_GOOD
            self._stop(DivergedError(f"{self._data_dir.path}: {text}", peer_urls=peer_urls, is_final=is_final))

    def _refuses_quorum(self) -> bool:
        """Whether the cluster would lose its quorum if all members stopped whose data this one refuses."""
        refused = {peer for peer, one in self._refusals.items() if not one.has_diverged}
        membership = self._node.raft.membership
        return bool(refused & membership.voters) and not has_quorum(membership, set(membership.members) - refused)

    def _own_urls(self) -> set[str]:
        return {url for one in self._node.members if self._node.raft.node_id == one.ID for url in one.peerURLs}

    def _stop(self, error: DataLostError | CloneError) -> None:
        self._node.inbox.post(Failed(error))

    def _require_log(self) -> None:
        """Tell Raft which entry the log must have before this member campaigns. `COUNTER_MAX` forbids any campaign."""
        known = [position for peer, position in self._committed.items() if peer not in self._node.removed]
        is_left_out = max(self._serving_until.values(), default=0.0) > asyncio.get_running_loop().time()
        is_held = self.held or (is_left_out and not self._node.leader_changes)
        self._node.require_log(*((COUNTER_MAX, COUNTER_MAX) if is_held else max(known, default=(0, 0))))

    def _own(self, terms_max: int = TERMS_MAX) -> LogSummary:
        raft = self._node.raft
        # The apply thread changes the records, and sets the applied index last.
        records = self._machine.records
        applied_index = records.applied.index
        lineage, write_index = records.lineage, records.write_index
        base_index = raft.first_index - 1  # Beyond the applied index while a snapshot is being installed.
        lineage = lineage.after_gap(applied_index, base_index, raft.term_at(base_index) or 0)
        # If a term begins with a membership, its mark is in the second entry.
        starts = [start.index + step for start in raft.term_starts(applied_index) for step in (0, 1)]
        entries = [raft.entry(index) for index in starts if index <= raft.last_index]
        unapplied = map(raft.entry, range(applied_index + 1, raft.last_index + 1))
        return LogSummary(
            lineage=lineage.after(entries).shortened(terms_max),
            term=raft.term,
            last_index=raft.last_index,
            commit_index=raft.commit_index,
            commit_checksum=_checksum(raft, raft.commit_index),
            write_index=write_index,
            write_index_max=write_index if applied_index >= raft.commit_index else raft.commit_index,
            has_writes=bool(write_index) or base_index > applied_index or any(map(is_write, unapplied)),
            is_leader=raft.role is RoleName.LEADER,
            is_serving=bool(raft.leader) and not self._refuses_quorum(),
            voters=len(raft.membership.voters),
        )


def _checksum(raft: Raft, index: int) -> int:
    """Return a checksum of a log entry; 0 if the log does not contain the entry."""
    return original_checksum(read_entry(raft.entry(index))) if raft.first_index <= index <= raft.last_index else 0


def _mark_of(message: peer_pb2.Hello | peer_pb2.DataMark) -> DataMark:
    return DataMark(message.data_id, message.incarnation, message.run_id)
