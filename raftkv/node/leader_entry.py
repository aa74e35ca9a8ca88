"""An entry that a new leader appends before all other commands."""

from __future__ import annotations

from raftkv.pb import store_pb2
from raftkv.raft import ProposalDropped, Raft, RoleName
from raftkv.raft.types import Proposal
from raftkv.state.machine.application import own_proposal


class LeaderEntry:
    """Appends a command once in each term of this leader. A repetition in a later term must do no harm."""

    def __init__(self, raft: Raft) -> None:
        self._raft = raft
        self._appended_term = 0

    @property
    def is_due(self) -> bool:
        return self._raft.role is RoleName.LEADER and self._appended_term != self._raft.term

    def append(self, command: store_pb2.Command) -> bool:
        """Returns False, and the entry stays due, if the log accepts none now, as during a transfer of the leadership."""
        try:
            self._raft.propose([Proposal(own_proposal(command))])
        except ProposalDropped:
            return False
        self._appended_term = self._raft.term
        return True
