"""Communication between members: one long-lived gRPC stream per pair of members, and one per snapshot.

      smaller ID                                   larger ID
    ┌───────────┐   Stream: Frame, Frame, …   ┌───────────┐
    │  PeerLink ├────────────────────────────►│  PeerLink │     the smaller ID connects, and reconnects;
    │           │◄────────────────────────────┤           │     the first frame in each direction is a Hello
    └─────┬─────┘                             └─────┬─────┘
          └──── InstallSnapshot: SnapshotChunk, … ──┘           the leader connects

If the smaller ID answers calls but does not connect, the larger one opens the stream.

- `transport.py`: manages all connections of a node.
- `link.py`: queues the messages to one peer.
- `link_monitor.py`: measures the round trip to a peer, and reports the progress of large messages.
- `packed.py`: encodes the most frequent messages in fixed layouts.
- `streams.py`: connects to peers, and reconnects after a failure.
- `dialing.py`, `peer_stream.py`: implement gRPC streams over HTTP/2 on the event loop, without extra threads.
- `handshake.py`: checks the identity of a peer.
- `clones.py`: refuses a second process that runs with a copy of a member's data.
- `failure_detection.py`: detects that the process of a peer has ended.
- `dead_path.py`: resets a stream whose packets no longer arrive.
- `events.py`: defines the events that the transport reports to the node.
- `snapshot_stream.py`, `thread_file.py`: send and receive snapshots.
- `peer_calls.py`: makes and serves single requests between members, each on a connection of its own.
- `discovery.py`: exchanges member tables, and forwards membership changes to the leader.

A `Frame` is one message of a gRPC stream, with the Raft messages that were queued while the previous frame was being
written. Messages that do not fit into a queue are dropped, which Raft tolerates. If a connection breaks, the transport
posts the event `PeerLost`, and the node sends its requests again.

A `Hello` identifies the sender's cluster, member ID, data ID (a random ID of its data directory) and protocol version.
A node whose `Hello` does not match what the receiver expects is refused, and is told the reason. A node that has lost
its data, or was restored from an older copy of its data, must not vote, so its peers refuse it. Members also exchange a
`LogSummary` that describes their logs: in the handshake, when a term begins, and once a second. Members with different
histories (diverged logs; see `raftkv.lineage`) are not connected.

Anyone can connect to the peer port. An invalid message closes its connection, but never stops the node. A member table
from an unverified caller usually only makes the node ask its known members for theirs.

Not implemented: protection against impersonation without TLS. There, a caller that knows a member's ID and data ID can
impersonate it, and any caller can stop the only voter of a cluster by posing as a member of a larger history. A node
that cannot reach most of its known members also connects to unverified addresses, and sends its data ID to them.
"""

from __future__ import annotations

from raftkv.transport.transport import PeerTransport

__all__ = ["PeerTransport"]
