"""Applying log entries outside a running node, as a restore does, up to a given revision.

An *advance* is a log entry that moves the replicated clock of leases forward.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from raftkv.pb.store_pb2 import ClockAdvance, Command, CommandBatch
from raftkv.raft.types import Entry, EntryKind, Membership
from raftkv.state.machine import Bootstrap, StateMachine
from raftkv.state.machine.replay import replay_entries

BATCHES = [
    [Command(lease_grant=rpc_pb2.LeaseGrantRequest(ID=lease, TTL=1)) for lease in (1, 2, 3)],
    [Command(put=rpc_pb2.PutRequest(key=b"leased/%d" % lease, lease=lease)) for lease in (1, 2, 3)],  # 2 to 4
    [Command(put=rpc_pb2.PutRequest(key=b"plain/%d" % number)) for number in range(100)],  # 5 to 104
    [Command(clock_advance=ClockAdvance(now_ms=10_000, term=1))],  # 105 to 107
]
LOG = [
    Entry(index, 1, EntryKind.COMMANDS, CommandBatch(commands=batch).SerializeToString())
    for index, batch in enumerate(BATCHES, 1)
]


@pytest.mark.parametrize(("revision", "keys"), [(3, 2), (50, 49), (104, 103), (106, 101)])
def test_a_replay_ends_at_a_revision_within_an_entry(tmp_path: Path, revision: int, keys: int) -> None:
    first = Bootstrap(cluster_id=1, members=[], membership=Membership(frozenset({1})))
    with closing(StateMachine.open(tmp_path / "state", create=first)) as machine:
        replay_entries(machine, LOG, last_revision=revision)

        found = machine.range(rpc_pb2.RangeRequest(key=b"\0", range_end=b"\0"))

    assert (found.header.revision, found.count) == (revision, keys)
