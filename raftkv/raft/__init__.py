"""The Raft consensus algorithm, written as a state machine without I/O. One `Raft` object represents one node of a
cluster.

A cluster keeps identical copies of a state machine by applying the same log on every node. In each *term* at most one
node is the *leader*, and only the leader appends to the log. An entry is *committed* when it is certain to be in the
log of every later leader. A leader can commit an entry only after a majority of the nodes has written the entry to
disk. When the leader fails, the other nodes elect a new one in a higher term. Only a node whose log holds all committed
entries can win an election.

This package has no clock, no socket, no disk and no random numbers of its own. The code that runs the Raft core, called
the driver (`raftkv.node`), passes inputs to its methods and collects the outputs with `take_ready()`. The same inputs and
the same seed give exactly the same outputs:

      tick()   step(message)   propose()   read_index()   saved(mark)   applied(index)
        |           |              |            |              |              |
        v           v              v            v              v              v
    +-----------------------------------------------------------------------------+
    |  Raft: terms, votes, transitions                                            |
    |    role:   Follower | PreCandidate | Candidate | Leader (+ Replication)     |
    |    shared: State = Log + MembershipHistory + Saves + Ready                  |
    +-----------------------------------------------------------------------------+
                                        | take_ready()
        +-------------------+-----------+------------+---------------------+
        v                   v                        v                     v
    messages             save                    committed            read_states
    send at once         write to disk,          apply to the         answer when
                         send                    state machine,       their index
                         messages_after_save,    call applied(index)  is applied
                         call saved(mark)

A write takes these steps. `propose` appends the write to the leader's log. The next `Ready` contains the entry twice:
as a `save` for the leader's disk, and in an AppendRequest for every follower. Each follower appends the entry, saves
it, and then acknowledges it. The leader counts its own acknowledgement only when its own `saved(mark)` arrives. The
leader commits an entry of its own term when a quorum has acknowledged that entry. A committed entry appears in
`Ready.committed`, in the same order on every node.

Modules:

- `types`, `messages`, `config` and `ready` define the data types of the interface. `trace` defines events that explain
  the decisions of the core to operators.
- `quorum`, `log`, `membership`, `progress`, `read_index`, `election_timeout`, `saves` and `connectivity` are small
  modules that can be read on their own.
- `state` contains the state that all roles share.
- `tie_breaker` contains the rules by which a record outside the cluster lets half of the voters continue without the
  other half.
- `follower`, `candidate`, `leader` and `replication` contain the code of the individual roles. A role returns a
  `Transition` object to request a change of term, vote or role.
- `roles` carries out these changes. No other module changes the term, the vote or the role.
- `votes` answers vote requests, in the same way in every role.
- `raft` is the public interface.
- `electorate` and `zones` compute which failures a cluster would survive. The core itself does not use them.

Decisions:

- PreVote and CheckQuorum are always on (dissertation §9.6, §6.2). A voter that received a message from its leader
  within an election timeout grants no vote (§4.2.3). There are three exceptions: a leadership transfer, a leader that
  has resigned (`Resigned`), and one whose process the driver saw die (`leader_gone`). They are safe, because votes and
  logs alone decide an election. Mistaking a live leader for a dead one costs at most one election.
- After a leader's failure, the followers do not all campaign at the same time, but one after the other, in order of
  rank. Each follower has enough time to win its election (`State.draw_election_timeout`). The first candidate therefore
  usually wins before the second one campaigns. If no leader was known, the election timeout is random, as in the Raft
  paper §9.3.
- If a leader was silent for long but turns out to be alive, the election timeout grows to at most twice its configured
  length (`election_timeout`). A short timeout can therefore be configured.
- On a slow network, the election timeout follows the round trip (`Raft.set_round_trip`), and a large message that is
  still arriving counts as a sign of life (`Raft.message_progressed`).
- A leader that steps down tells its followers, so that they need not wait for an election timeout.
- A node that is cut off from the cluster reports this, so that its clients can use another node (`connectivity`).
- Each node measures how unhealthy it is (`Raft.set_severity`). An unhealthy leader transfers leadership to a healthier
  follower. If the transfer fails, the leader resigns. Leadership does not move if all nodes are equally unhealthy.
- A membership takes effect when its entry is appended, and is rolled back if that entry is truncated. A change of more
  than one voter, or from an even number of voters, goes through a joint configuration, which ends automatically.
- In a cluster of two or four voters, half of the voters can continue with the help of a record outside the cluster
  (`tie_breaker`).
- A candidate sends its vote requests only after its log is on disk; see `State.send_after_save`.
- A node may apply a committed entry before it has written the entry to its own disk.
- If there are no entries to send, a new commit index is sent in an AppendRequest that needs no response
  (`AppendRequest.is_notice`). The next heartbeat repeats the commit index.

Not implemented:

- Leader leases for reads are missing, because they rely on clocks.
- There are no witness nodes.
- Removed nodes are not notified, because PreVote keeps them from disturbing the cluster.
- Learners do not send snapshots.
"""

from __future__ import annotations

from raftkv.raft.config import RaftConfig
from raftkv.raft.errors import (
    LearnerNotReady,
    LogConflictError,
    LogLostError,
    MembershipChangeRefused,
    NotLeader,
    ProposalDropped,
    RaftError,
)
from raftkv.raft.membership import MembershipChange
from raftkv.raft.messages import (
    AppendRequest,
    AppendResponse,
    HeartbeatRequest,
    HeartbeatResponse,
    InstallSnapshot,
    Message,
    PreVoteRequest,
    PreVoteResponse,
    ProposeRejected,
    ProposeRequest,
    ReadIndexRequest,
    ReadIndexResponse,
    Resigned,
    TimeoutNow,
    TransferLeadership,
    VoteRequest,
    VoteResponse,
)
from raftkv.raft.progress import ProgressState
from raftkv.raft.raft import Raft
from raftkv.raft.ready import ReadState, Ready, RoleName, Save, SoftState
from raftkv.raft.status import FollowerStatus, RaftStatus
from raftkv.raft.types import (
    ENTRY_OVERHEAD_BYTES,
    NO_NODE,
    Entry,
    EntryKind,
    HardState,
    Membership,
    NodeId,
    Proposal,
    SavedMark,
    SnapshotMeta,
)

__all__ = [
    "ENTRY_OVERHEAD_BYTES",
    "NO_NODE",
    "AppendRequest",
    "AppendResponse",
    "Entry",
    "EntryKind",
    "FollowerStatus",
    "HardState",
    "HeartbeatRequest",
    "HeartbeatResponse",
    "InstallSnapshot",
    "LearnerNotReady",
    "LogConflictError",
    "LogLostError",
    "Membership",
    "MembershipChange",
    "MembershipChangeRefused",
    "Message",
    "NodeId",
    "NotLeader",
    "PreVoteRequest",
    "PreVoteResponse",
    "ProgressState",
    "Proposal",
    "ProposalDropped",
    "ProposeRejected",
    "ProposeRequest",
    "Raft",
    "RaftConfig",
    "RaftError",
    "RaftStatus",
    "ReadIndexRequest",
    "ReadIndexResponse",
    "ReadState",
    "Ready",
    "Resigned",
    "RoleName",
    "Save",
    "SavedMark",
    "SnapshotMeta",
    "SoftState",
    "TimeoutNow",
    "TransferLeadership",
    "VoteRequest",
    "VoteResponse",
]
