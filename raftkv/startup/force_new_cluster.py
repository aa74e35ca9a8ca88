"""`raftkv serve --force-new-cluster`: continue with one member after the quorum was lost for good.

The survivor begins a new term, as if a quorum had elected it, and appends entries that remove all other members. All
older entries in its log count as committed. It then starts as usual, and new members can join. The cluster keeps its
ID, and its records of clients' writes for recognizing retries. A removed member that starts again is told of its
removal, and stops. If the removed members still serve as a cluster, `raftkv.server.history_conflicts` decides which
side stops.

The new term has a random mark of its own (`raftkv.lineage`), and is higher than the term in the tie-breaker, a record
outside the cluster (`raftkv.node.tie_breaker`). If another member has continued alone, it therefore stops when it finds
the new term in the record.

The others might have had later writes. The last entry is therefore a *jump*, which bumps the revision and ends the
leases (`raftkv.state.machine.jumps`). `JumpOptions` has its options. The jump begins a new *timeline*, by which clients
notice lost writes (`raftkv.net.timelines`). All entries are applied here, because no client may find the member before
the jump.

Source: etcd, `createConfChangeEnts` in server/etcdserver/raft.go.
"""

from __future__ import annotations

import asyncio
import logging
import random
import secrets
from contextlib import closing

from raftkv.config import ServerConfig
from raftkv.errors import ConfigError, PeerError, Unavailable
from raftkv.lineage import mark_data
from raftkv.net.addresses import address_of
from raftkv.net.hindrance import FailureKind, failure_kind_of
from raftkv.net.timelines import timeline_of
from raftkv.node import recover_raft, unapplied_entries
from raftkv.offline.restoring import report_logins
from raftkv.pb import rpc_pb2, store_pb2
from raftkv.raft import RaftConfig
from raftkv.raft.ready import Save
from raftkv.raft.types import Entry, EntryKind, HardState, Membership, NodeId, SavedMark
from raftkv.server.membership import dial_overrides
from raftkv.server.tie_breakers import Credentials, open_record
from raftkv.startup.bootstrap import ask_members, dial_address_of
from raftkv.state.lease.clock import wall_clock_ms
from raftkv.state.machine import MemberTable, StateMachine
from raftkv.state.machine.application import own_proposal
from raftkv.state.machine.jumps import JumpOptions, term_by_clock
from raftkv.state.machine.members import after_entries
from raftkv.state.machine.replay import replay_entries
from raftkv.state.machine.skipping import Skips
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.storage import DataDir, Wal
from raftkv.storage.refusal import end_refusal
from raftkv.system.disk import disk_errors, sync_directory
from raftkv.transport.dialing import ClientContext
from raftkv.version import CLUSTER_VERSION

DONE_FILE = "force-new-cluster.done"
"""Keeps a restart from repeating `--force-new-cluster`, which would remove new members that have not started yet.
The first start without the flag deletes it.
"""

READ_S = 5.0

log = logging.getLogger("raftkv.server")


async def force_new_cluster(config: ServerConfig, data_dir: DataDir, tls: ClientContext | None) -> bool:
    """Append entries that remove all other members. Returns False if this was done before.

    The log and the state must not be open yet. `tls` is for checking that no other member still runs.

    Raises:
        ConfigError: another member still answers, this member was removed from the cluster, or the clock is wrong.
        StorageError: the data cannot be read or written.
    """
    done = data_dir.path / DONE_FILE
    if done.exists():
        log.warning(
            "--force-new-cluster is ignored: it was carried out before. Leave it out, or remove %s to repeat it", done
        )
        return False
    fencing = JumpOptions(
        keeps_revision=config.keep_revision,
        keeps_leases=config.keep_leases,
        bump_revision=config.bump_revision,
        marks_compacted=config.mark_compacted,
    )
    jump = fencing.jump()
    jump.revision_by_clock = fencing.check_clock(data_dir.state_path / DATA_FILE)
    member = data_dir.identity.member_id
    wal, found = Wal.open(data_dir.wal_path)
    with closing(wal), closing(StateMachine.open(data_dir.state_path)) as machine:
        skips = Skips.parse(config.skip_entry).for_state(machine.applied_index, machine.records.skipped)
        unapplied = skips.emptied(unapplied_entries(machine, found.base, found.entries) or ())
        table = after_entries(machine.records.table, unapplied)
        others = [one for one in table.members if member != one.ID]
        await _check_gone(others, config, tls)
        raft = recover_raft(RaftConfig(node_id=member), wal, found, machine, random.Random())
        record_term = await _term_of_record(table, config, data_dir.identity.cluster_id)
        if record_term > raft.last_term:
            log.warning(
                "--force-new-cluster: another member has led term %d; if it has accepted writes, they are missing here",
                record_term,
            )
        term = max(raft.term, record_term, term_by_clock(wall_clock_ms())) + 1
        noop = Entry(wal.last_index + 1, term, EntryKind.NOOP, mark_data(data_dir.mark.run_id))
        entries: tuple[Entry, ...] = (noop, *_membership_entries(noop, member, _changes(table, member)))
        entries += (_jump_entry(entries[-1], jump, table, machine.records.cluster_id),)
        _commit(wal, member, entries)
        replay_entries(machine, (*unapplied, *entries))
        if others:
            log.warning("--force-new-cluster: removed %s", ", ".join(map(_name_of, others)))
        report_logins(machine.records.users)
    end_refusal(data_dir.path)
    with disk_errors(f"cannot create {done}"):
        done.touch()
        sync_directory(data_dir.path)
    return True


def _jump_entry(after: Entry, jump: store_pb2.Jump, table: MemberTable, cluster_id: int) -> Entry:
    """No older member is left, so the entry can raise the cluster version, which a jump needs."""
    jump.revision_min = table.pending_jump.revision_min if table.pending_jump else 0
    jump.parent = timeline_of(cluster_id, table.branches)
    jump.timeline = secrets.randbits(64) or 1
    data = own_proposal(store_pb2.Command(raise_version=CLUSTER_VERSION), store_pb2.Command(jump=jump))
    return Entry(after.index + 1, after.term, EntryKind.COMMANDS, data)


def allow_next_force(data_dir: DataDir) -> None:
    """Let a later `--force-new-cluster` take effect. Raises StorageError if the directory cannot be changed."""
    done = data_dir.path / DONE_FILE
    if done.exists():
        with disk_errors(f"cannot remove {done}"):
            done.unlink()
            sync_directory(data_dir.path)


async def _term_of_record(table: MemberTable, config: ServerConfig, cluster_id: int) -> int:
    """Return the term in the tie-breaker's record; 0 if the cluster has no record, or if it cannot be read."""
    named = table.tie_breaker
    if named is None or not named.address:
        return 0
    record = open_record(named.address, cluster_id=cluster_id, record_id=named.id, credentials=Credentials.of(config))
    try:
        async with asyncio.timeout(READ_S):
            return (await record.read()).term
    except (Unavailable, TimeoutError) as error:
        log.warning("--force-new-cluster: the tie-breaker record cannot be read: %s", str(error) or "no answer in time")
        return 0
    finally:
        await record.close()


async def _check_gone(members: list[rpc_pb2.Member], config: ServerConfig, tls: ClientContext | None) -> None:
    """Raises ConfigError if another member still answers, unless it only waits without data.

    A failed TLS handshake is an answer, too. Members with another secret might have a quorum.
    """
    overrides = dial_overrides(config)
    asked = {
        f"{_name_of(member)} at {url}": dial_address_of(
            url, overrides.get(member.name) or overrides.get(address_of(url))
        )
        for member in members
        for url in member.peerURLs
    }
    answers = await ask_members(list(asked.values()), tls)
    rosters = {name: one for name, one in zip(asked, answers, strict=True) if not isinstance(one, PeerError)}
    running = [name for name, roster in rosters.items() if roster.cluster_id]
    if running:
        raise ConfigError(
            f"--force-new-cluster: still running: {', '.join(running)}; allowed when all other members are lost for good. Start without the flag, "
            "or stop these members permanently"
        )
    for name, answer in zip(asked, answers, strict=True):
        if isinstance(answer, PeerError) and failure_kind_of(answer) in (FailureKind.TLS, FailureKind.OTHER_SECRET):
            raise ConfigError(
                f"--force-new-cluster: {name} might still run, with another secret or other certificates ({answer}). "
                "Give all members the same ones, or stop that process. If it is no member, restore a snapshot of this data"
            )


def _changes(table: MemberTable, member: NodeId) -> list[bytes]:
    """Return the changes that make `member` a voter, and the only member in the member table."""
    own = table.member(member)
    if own is None:
        raise ConfigError(
            "--force-new-cluster: this member was removed from the cluster; allowed: the data of a member"
        )
    changes = [store_pb2.MemberChange(remove=one.ID) for one in table.members if member != one.ID]
    if own.isLearner:
        changes.append(store_pb2.MemberChange(promote=member))
    # If the member table needs no change, an empty entry ends the joint configuration.
    return [change.SerializeToString() for change in changes] or [b""]


def _membership_entries(after: Entry, member: NodeId, changes: list[bytes]) -> tuple[Entry, ...]:
    alone = Membership(voters=frozenset({member}))
    changed = enumerate(changes, after.index + 1)
    return tuple(Entry(index, after.term, EntryKind.MEMBERSHIP, change, alone) for index, change in changed)


def _commit(wal: Wal, member: NodeId, entries: tuple[Entry, ...]) -> None:
    """Append and commit entries of a term in which this member has voted for itself."""
    term = entries[-1].term
    hard_state = HardState(term, member, entries[-1].index)
    wal.append([Save(SavedMark(0, entries[-1].index, term, hard_state), entries, hard_state)])
    wal.sync()


def _name_of(member: rpc_pb2.Member) -> str:
    return member.name or f"{member.ID:x}"
