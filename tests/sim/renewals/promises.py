"""The promises of a confirmed lease renewal, however early it is answered."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from unittest.mock import patch

from raftkv.node.requests.early_renewals import EarlyRenewals
from raftkv.pb.store_pb2 import CommandBatch
from raftkv.raft import Raft
from raftkv.state.lease import commands
from raftkv.state.machine.application import Application
from tests.sim.nodes.loop import PROCESS


@dataclass
class Known:
    """What the clients and the members have shown of one lease."""

    promised_until: float = 0.0
    expired_at: float = math.inf
    """When the first member ended it by the clock."""
    revoked_at: float = math.inf
    """When its revocation was acknowledged."""
    forbidden_at: float = math.inf
    """When a change was acknowledged after which its owner may never renew it."""


class Promises:
    """Attributes:
    early_count: number of renewals that were answered before they were applied.
    """

    def __init__(self, now: Callable[[], float], fail: Callable[[str, str], None]) -> None:
        self.leases: dict[int, Known] = {}
        self.early_count = 0
        self._now = now
        self._fail = fail
        self._early: dict[tuple[int, int, int], dict[tuple[int, int], int]] = {}
        """For each batch, the TTLs of the early responses, by the position of their submission and their lease."""
        self._applied: dict[tuple[int, int, int], tuple] = {}
        """The first copy of each batch in the log, with its result."""

    def confirmed(self, lease_id: int, ttl_s: int, *, sent_at: float) -> None:
        known = self.leases[lease_id]
        if known.revoked_at < sent_at:
            self._fail("no revoked lease is confirmed", f"{lease_id}, sent at {sent_at:.2f} s: {known}")
        if known.forbidden_at < sent_at:
            self._fail("no forbidden lease is confirmed", f"{lease_id}, sent at {sent_at:.2f} s: {known}")
        known.promised_until = max(known.promised_until, sent_at + ttl_s)
        self._check_lifetime(lease_id)

    def _check_lifetime(self, lease_id: int) -> None:
        known = self.leases[lease_id]
        if known.expired_at < known.promised_until:
            self._fail("a confirmed lease lasts for its TTL", f"{lease_id}: {known}")

    def _compare(self, name: tuple[int, int, int]) -> None:
        """The thread can apply a batch before the event loop has sent its early responses."""
        if name not in self._applied:
            return
        batch, applied = self._applied[name]
        for (start, lease_id), ttl_s in self._early.pop(name, {}).items():
            position = [one.lease_renew.ID for one in batch.commands].index(lease_id, start)
            answer = applied and applied.answers[position]
            if getattr(answer, "TTL", None) != ttl_s:
                self._fail("an early response is the applied one", f"{lease_id}: {ttl_s} s, then {answer!r}")

    @contextmanager
    def observed(self) -> Iterator[None]:
        with self._expiries_observed(), self._early_responses_observed(), self._proposals_observed():
            yield

    def _proposals_observed(self):
        propose = Raft.propose

        def observed(raft: Raft, proposals) -> None:
            committed = range(max(raft.first_index, raft.applied_index + 1), raft.commit_index + 1)
            for data in (one.data for one in proposals if CommandBatch.FromString(one.data).origin):
                if any(raft.entry(index).data == data for index in committed):
                    self._fail("the log has no needless copies", f"{raft.node_id:x} proposes a committed batch")
            propose(raft, proposals)

        return patch.object(Raft, "propose", observed)

    def _expiries_observed(self):
        end_due, end = commands._end_due, commands.end

        def expire(store, lease) -> int:
            if not PROCESS.get().is_dead:  # A crashed sole voter still commits, on a disk that nobody uses again.
                known = self.leases[lease.id]
                known.expired_at = min(known.expired_at, self._now())
                self._check_lifetime(lease.id)
            return end(store, lease)

        def observed(store, last_revision) -> None:
            commands.end = expire
            try:
                end_due(store, last_revision)
            finally:
                commands.end = end

        return patch.object(commands, "_end_due", observed)

    @contextmanager
    def _early_responses_observed(self) -> Iterator[None]:
        checked, apply_batch = EarlyRenewals._checked, Application._apply_proposal

        def record(early: EarlyRenewals, batches, found) -> None:
            for batch in batches:
                name, start = (early._proposals.origin, early._proposals.incarnation, batch.sequence), 0
                for submission, responses in zip(batch.submissions, found.get(batch.sequence, ()), strict=False):
                    self._early.setdefault(name, {}).update({(start, one.ID): one.TTL for one in responses.values()})
                    self.early_count += len(responses)
                    start += submission.count
                self._compare(name)
            checked(early, batches, found)

        def compare(application: Application, entry, wanted, parsed):
            applied, batch = (yield from apply_batch(application, entry, wanted, parsed)), parsed[0]
            if wanted == (batch.origin, batch.incarnation):
                self._applied.setdefault((*wanted, batch.sequence), (batch, applied))
                self._compare((*wanted, batch.sequence))
            return applied

        with patch.object(EarlyRenewals, "_checked", record), patch.object(Application, "_apply_proposal", compare):
            yield
