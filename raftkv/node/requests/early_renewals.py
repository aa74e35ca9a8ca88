"""Answers committed lease renewals while they wait behind a *backlog* of unapplied entries, so that costly writes take
nobody's lock.

    tick: a renewal has waited ──► apply thread, between two steps ──► certain: a response now
                                   (`state.machine.backlog`)           uncertain: it waits for its turn

A renewal is *certain* if no entry of the backlog can change its result. The apply thread decides, because the decision
needs the state. A state machine that hangs therefore answers nothing, and its clients go to another member.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from raftkv.node.ports import ApplierPort
from raftkv.node.requests.proposals import PendingProposal, Proposals
from raftkv.node.requests.write_queue import Renewal, Submission
from raftkv.pb import rpc_pb2
from raftkv.raft import Raft
from raftkv.raft.types import Entry
from raftkv.state.auth import Caller
from raftkv.state.machine import StateMachine
from raftkv.state.machine.backlog import Backlog
from raftkv.state.mvcc.store import Store

FIRST_CHECK_S: Final = 0.1
"""A renewal waits this long for its turn. A busy member has a shorter backlog (`write_throttle`), and need not read it twice."""
RECHECK_S: Final = 0.5
"""Interval at which uncertain renewals are checked again. The entry that made them uncertain might have been applied."""
READ_BYTES: Final = 1 << 20
"""One check reads about this much of the backlog, which takes up to 0.1 s."""
CHECKED_MAX: Final = 4096
"""One check begins no further proposal after this many renewals."""

Asked = dict[int, list[tuple[Caller, Sequence[int]]]]
"""By the sequence number of a proposal, the caller and the unanswered leases of each of its submissions."""
Found = dict[int, list[dict[int, rpc_pb2.LeaseKeepAliveResponse]]]
"""For those of the proposals that are committed, the responses to the certain renewals of each submission."""


class EarlyRenewals:
    """Checks the renewals of one node against its backlog. Use this class only on the event loop."""

    def __init__(self, raft: Raft, proposals: Proposals, applier: ApplierPort) -> None:
        self._now = asyncio.get_running_loop().time
        self._raft = raft
        self._proposals = proposals
        self._applier = applier
        self._backlog: Backlog | None = None
        """Belongs to the apply thread during a check."""
        self._is_checking = False
        self._late_index = 0
        """A renewal has waited too long for the entries up to this one. Until they are applied, all are checked at
        once.
        """

    def tick(self) -> None:
        """Begin a check if one is due."""
        if self._is_checking:
            return
        applied_index, given_index = self._raft.applied_index, self._applier.given_index
        if self._backlog is not None and self._backlog.index <= applied_index:
            self._backlog = None
        is_late = applied_index < self._late_index
        if applied_index == given_index or not (due := self._due(0.0 if is_late else FIRST_CHECK_S)):
            return
        if not is_late:
            self._late_index = given_index
        backlog = self._backlog or Backlog(applied_index, (self._proposals.origin, self._proposals.incarnation))
        self._backlog, self._is_checking = backlog, True
        asked = {
            proposal.sequence: [(one.caller, _renewal_of(one).leases) for one in proposal.submissions]
            for proposal in due
        }
        check = partial(_check, backlog, self._entries_after(backlog.index), applied_index, asked)
        self._applier.call(check, partial(self._checked, due), is_urgent=True)

    def _due(self, first_check_s: float) -> list[PendingProposal]:
        """Return the proposals to check. New ones come first, so that uncertain renewals delay no others."""
        now, count = self._now(), 0
        due: list[PendingProposal] = []
        for proposal in sorted(self._proposals.renewals(), key=lambda one: one.checked_at or 0.0):
            due_at = (
                proposal.sent_at + first_check_s if proposal.checked_at is None else proposal.checked_at + RECHECK_S
            )
            if due_at <= now and count < CHECKED_MAX:
                due.append(proposal)
                count += sum(len(_renewal_of(one).leases) for one in proposal.submissions)
        return due

    def _entries_after(self, index: int) -> list[Entry]:
        """The Raft core limits the size of the entries that it gives to the applier, and so that of early responses."""
        entries, size_bytes = [], 0
        while index < self._applier.given_index and size_bytes < READ_BYTES:
            index += 1
            entries.append(self._raft.entry(index))
            size_bytes += entries[-1].size
        return entries

    def _checked(self, proposals: list[PendingProposal], found: Found) -> None:
        self._is_checking = False
        for proposal in proposals:
            if proposal.sequence not in found:
                continue
            proposal.checked_at = self._now()
            for submission, responses in zip(proposal.submissions, found[proposal.sequence], strict=True):
                if submission.future.done():
                    continue
                renewal = _renewal_of(submission)
                renewal.leases = [lease_id for lease_id in renewal.leases if lease_id not in responses]
                if not renewal.leases:
                    submission.future.cancel()
                renewal.respond_early(responses)


def _renewal_of(submission: Submission) -> Renewal:
    assert submission.renewal is not None, "a proposal of renewals with another command"
    return submission.renewal


def _check(backlog: Backlog, entries: list[Entry], applied_index: int, asked: Asked, machine: StateMachine) -> Found:
    """Runs on the apply thread. The state can be ahead of `applied_index`, but is rolled back if LMDB's map is full."""
    backlog.applied(applied_index)
    for entry in entries:
        backlog.add(entry)
    records = machine.records

    def certain(store: Store, caller: Caller, leases: Sequence[int]) -> dict[int, rpc_pb2.LeaseKeepAliveResponse]:
        responses = (backlog.response(store, records, caller, lease_id) for lease_id in leases)
        return {response.ID: response for response in responses if response is not None}

    committed = [sequence for sequence in asked if backlog.will_apply(records, sequence)]
    return machine.inspect(lambda store: {one: [certain(store, *each) for each in asked[one]] for one in committed})
