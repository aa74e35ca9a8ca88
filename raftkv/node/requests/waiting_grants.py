"""Renews a new lease until its grant has a response, because its owner cannot.

The clock of leases keeps running during a *backlog* of unapplied entries (`lease_clock`). Without these renewals, a
lease whose TTL is shorter than the backlog would have ended when its owner gets it. They are made in the name of the
caller of the grant.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

from raftkv.node.requests.deadlines import Reply
from raftkv.node.requests.proposals import PendingProposal
from raftkv.node.requests.write_queue import Renewal, Submission
from raftkv.pb import store_pb2

SEARCH_AFTER_S: Final = 0.5
"""A proposal is searched for grants after this time. The shortest lease lasts three times as long."""
RENEWALS_PER_TTL: Final = 3


@dataclass(slots=True)
class _Grants:
    """The leases that one submission (the commands of one caller) grants."""

    submission: Submission
    leases: list[int]
    every_s: float
    renewed_at: float
    reply: Reply | None = field(default=None)


class WaitingGrants:
    """Args:
    renew: submits renewals.
    """

    def __init__(self, renew: Callable[[Submission], None]) -> None:
        self._renew = renew
        self._by_proposal: dict[int, list[_Grants]] = {}

    def tick(self, now_s: float, proposals: Iterable[PendingProposal]) -> None:
        """Renew the leases that are due, given the proposals that wait for a backlog, oldest first."""
        before, self._by_proposal = self._by_proposal, {}
        for proposal in proposals:
            if now_s - proposal.sent_at < SEARCH_AFTER_S:
                break
            found = before.pop(proposal.sequence) if proposal.sequence in before else list(_grants_in(proposal))
            self._by_proposal[proposal.sequence] = found
        for grants in (one for found in self._by_proposal.values() for one in found):
            if now_s - grants.renewed_at >= grants.every_s and not grants.submission.future.done():
                grants.renewed_at = now_s
                self._renew(_renewal_of(grants))


def _grants_in(proposal: PendingProposal) -> Iterator[_Grants]:
    """The lease behind a key's own TTL (`countsStops`, `grantedAtMs`) is left alone, because a renewal would remove its
    expiry time.
    """
    for submission in proposal.submissions:
        ttls_s = {}
        for command in store_pb2.BatchRequest.FromString(submission.commands).commands:
            if command.HasField("lease_grant"):
                grant = command.lease_grant
                if not (grant.countsStops or grant.grantedAtMs):
                    ttls_s[grant.ID] = grant.TTL
            elif command.HasField("lock") and command.lock.grant_ttl and not command.lock.leaves:
                ttls_s[command.lock.lease] = command.lock.grant_ttl
        if ttls_s:
            every_s = max(SEARCH_AFTER_S, min(ttls_s.values()) / RENEWALS_PER_TTL)
            yield _Grants(submission, list(ttls_s), every_s, proposal.sent_at)


def _renewal_of(grants: _Grants) -> Submission:
    """Nobody needs the responses. A renewal replaces the previous one, which then is not proposed again."""
    if grants.reply is not None:
        grants.reply.cancel()
    grants.reply = Reply(lambda _: None, {})
    request = store_pb2.BatchRequest()
    for lease_id in grants.leases:
        request.commands.add().lease_renew.ID = lease_id
    renewal = Renewal(grants.leases, lambda _: None)
    caller = grants.submission.caller
    return Submission(request.SerializeToString(), len(grants.leases), grants.reply, caller, renewal=renewal)
