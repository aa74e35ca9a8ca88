"""Reads and writes the state machine's own records in the store's `meta` database.

    "format"          version of this layout
    "version"         cluster version, if it is not 1
    "cluster"         cluster ID
    "applied"         SnapshotMeta: applied index and term, and the membership at that point
    "lineage"         the terms of the applied entries (`raftkv.lineage`)
    "lineage-at"      applied index up to which "lineage" was kept, and the index of the last write
    "skipped"         index and checksum of each entry that was treated as empty (`skipping`), if any
    "members"         MemberTable
    "alarms"          active alarms (`alarms`)
    "settings"        cluster settings (`settings`), if any were set
    "origin/" + id    OriginRecord, which deduplicates the proposals of a member (`origins`)
    "sessions"        number of sessions that were ever opened
    "session/" + id   SessionRecord, which deduplicates the writes of a client (`sessions`)
    "auth", "auth/"…  users, roles and tokens (`users`)
    "expiry/"…        not written here, but by `raftkv.state.mvcc.expiries`

These records are written with each commit, in the same transaction as the data. The applied index in the database
therefore always matches the data in the database.
"""

from __future__ import annotations

import struct
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path

from raftkv.errors import CorruptionError, DataDirError
from raftkv.lineage import Lineage
from raftkv.pb.settings_pb2 import ClusterSettings
from raftkv.raft.types import Membership, SnapshotMeta
from raftkv.state.auth.tokens import Tokens
from raftkv.state.auth.users import UserTable
from raftkv.state.lease.clock import ClockView
from raftkv.state.machine import alarms, settings
from raftkv.state.machine.config import Bootstrap
from raftkv.state.machine.members import MemberTable
from raftkv.state.machine.origins import OriginRecord, Origins
from raftkv.state.machine.sessions import Session, Sessions
from raftkv.state.machine.skipping import EntryName
from raftkv.state.machine.users import delete_tokens, load_tokens, load_users, write_tokens
from raftkv.state.mvcc import meta
from raftkv.state.mvcc.leases import Leases
from raftkv.state.mvcc.store import Store
from raftkv.version import CLUSTER_VERSION
from raftkv.wire import decode_snapshot_meta, encode_snapshot_meta

FORMAT = 3
"""The storage format, with leases and sessions. A state with an unknown number is refused."""
VERSIONED_FORMAT = 4
"""The same format, marked for a cluster version above 1. Releases that predate cluster versions refuse this number."""

SESSIONS_PER_SLICE = 500
"""Expired sessions to delete in one step, which takes about 1 ms. A request might have to wait that long."""

_FORMAT_KEY = b"format"
VERSION_KEY = b"version"
_CLUSTER_KEY = b"cluster"
_APPLIED_KEY = b"applied"
_LINEAGE_KEY = b"lineage"
_LINEAGE_AT_KEY = b"lineage-at"
_SKIPPED_KEY = b"skipped"
_MEMBERS_KEY = b"members"
_ORIGIN_PREFIX = b"origin/"
_SESSIONS_KEY = b"sessions"
_SESSION_PREFIX = b"session/"
_U64 = struct.Struct(">Q")
_LINEAGE_AT = struct.Struct(">QQ")
_SKIPPED = struct.Struct(">QI")


@dataclass(slots=True)
class Records:
    """The replicated data of the state machine, except for keys and leases."""

    cluster_id: int
    applied: SnapshotMeta
    table: MemberTable
    origins: Origins
    sessions: Sessions
    alarms: alarms.Alarms = ()
    cluster_version: int = 1
    """Determines the features that all members support, and that may be used (`raftkv.version`)."""
    users: UserTable = field(default_factory=UserTable)
    tokens: Tokens = field(default_factory=Tokens)
    settings: ClusterSettings = field(default_factory=ClusterSettings)
    """The cluster settings. The message is never modified, only replaced."""
    lineage: Lineage = field(default_factory=Lineage)
    """The terms of the applied entries. A member records them only since it was upgraded to a release with lineage, so
    members can have different parts of it.
    """
    write_index: int = 0
    """Index of the last entry that changed keys or users. Older data lacks it, so its last applied entry
    counts as a write.
    """
    skipped: tuple[EntryName, ...] = ()
    """The entries that were treated as empty."""

    def clock_view(self, leases: Leases) -> ClockView:
        """Return the replicated clock (`raftkv.state.lease`), and whether leases, sessions or tokens need it to
        advance.
        """
        is_counted = len(self.sessions) + len(self.tokens) > 0
        at = (self.applied.index, self.applied.term, leases.clock_ms, leases.next_deadline_ms)
        expiries = leases.expiries
        expiry_ms, _ = expiries.first or (None, 0)
        wall = (
            expiries.clock.now_ms,
            expiries.awaits_clock(self.applied.term),
            expiries.offsets_ms,
            expiries.has_pending,
        )
        return ClockView(*at, is_counted, self.tokens.clock_every_ms, expiry_ms, *wall)


def first(create: Bootstrap) -> Records:
    """Return the initial records of the state machine, for a node that has no state yet."""
    table = MemberTable(tuple(create.members), create.removed, branches=create.branches)
    applied = SnapshotMeta(0, 0, create.membership)
    return Records(create.cluster_id, applied, table, Origins(), Sessions(create.cluster_id))


def load(store: Store) -> Records | None:
    """Return the records of the state machine from the last commit, or None if the database contains no state.

    Raises:
        DataDirError: the state has an unknown format, or a cluster version that this program does not support.
        CorruptionError
    """
    found = meta.get(store, _FORMAT_KEY)
    if found is None:
        return None
    format_ = _number(found)
    if format_ not in (FORMAT, VERSIONED_FORMAT):
        raise DataDirError(
            f"{store.environment.path}: unsupported format {format_} (supported: {FORMAT} and {VERSIONED_FORMAT})"
        )
    version = 1 if format_ == FORMAT else _number(_need(store, VERSION_KEY))
    check_version(version, place=store.environment.path)
    try:
        cluster_id = _number(_need(store, _CLUSTER_KEY))
        records = Records(
            cluster_id=cluster_id,
            applied=decode_snapshot_meta(_need(store, _APPLIED_KEY)),
            table=MemberTable.decode(_need(store, _MEMBERS_KEY)),
            origins=Origins(
                {
                    _number(key[len(_ORIGIN_PREFIX) :]): OriginRecord.decode(value)
                    for key, value in meta.committed(store, _ORIGIN_PREFIX)
                }
            ),
            sessions=_load_sessions(store, cluster_id),
            alarms=alarms.load(store),
            cluster_version=version,
            users=load_users(store),
            tokens=load_tokens(store),
            settings=settings.load(store),
            skipped=tuple(map(EntryName._make, _SKIPPED.iter_unpack(meta.get(store, _SKIPPED_KEY) or b""))),
        )
        _load_lineage(store, records)
    except (ValueError, struct.error) as error:
        raise CorruptionError(f"{store.environment.path}: {error}") from error
    return records


def _load_sessions(store: Store, cluster_id: int) -> Sessions:
    with closing(meta.each_committed(store, _SESSION_PREFIX)) as stored:
        sessions = {_number(key[len(_SESSION_PREFIX) :]): Session.decode(value) for key, value in stored}
    return Sessions(cluster_id, _number(_need(store, _SESSIONS_KEY)), sessions)


def _load_lineage(store: Store, records: Records) -> None:
    """Read the lineage. Older data lacks it, so its applied entries count as unknown."""
    numbers = [number for (number,) in _U64.iter_unpack(meta.get(store, _LINEAGE_KEY) or b"")]
    known_to, records.write_index = _LINEAGE_AT.unpack(meta.get(store, _LINEAGE_AT_KEY) or bytes(_LINEAGE_AT.size))
    applied = records.applied
    records.lineage = Lineage.of(numbers).after_gap(known_to, applied.index, applied.term)
    if known_to < applied.index and (store.revision > 1 or records.users.revision > UserTable().revision):
        records.write_index = applied.index


def check_version(version: int, *, place: Path) -> None:
    """Raises DataDirError if this program does not support the cluster version."""
    if version > CLUSTER_VERSION:
        raise DataDirError(
            f"{place}: the cluster is at version {version}, but this raftkv supports only {CLUSTER_VERSION}: "
            "install a newer one"
        )


def write_version(store: Store, version: int) -> None:
    """Store the cluster version, and mark the format as `VERSIONED_FORMAT`."""
    meta.put(store, _FORMAT_KEY, _U64.pack(VERSIONED_FORMAT))
    meta.put(store, VERSION_KEY, _U64.pack(version))


def write_new(store: Store, records: Records) -> None:
    """Write the state machine's own records to a new store."""
    meta.put(store, _FORMAT_KEY, _U64.pack(FORMAT))
    if records.cluster_version > 1:
        write_version(store, records.cluster_version)
    meta.put(store, _CLUSTER_KEY, _U64.pack(records.cluster_id))
    write_members(store, records.table)
    write_changed(store, records)


def write_new_identity(
    store: Store, found: Records, cluster_id: int, table: MemberTable, membership: Membership
) -> None:
    """Turn a copied state into the state of a new cluster. The cluster settings and all records about the old members
    are deleted, but users and roles are kept. The new cluster has no older member, so it gets the highest version.

    `found` has the records of the copy. The log of every new member begins where that of the old cluster ended.
    """
    for prefix in (_ORIGIN_PREFIX, _SESSION_PREFIX):
        for key, _ in meta.committed(store, prefix):
            meta.delete(store, key)
    delete_tokens(store)
    settings.delete(store)
    applied = SnapshotMeta(found.applied.index, found.applied.term, membership)
    records = Records(cluster_id, applied, table, Origins(), Sessions(cluster_id), cluster_version=CLUSTER_VERSION)
    records.lineage, records.write_index = found.lineage, found.write_index
    write_new(store, records)
    alarms.write(store, ())


def write_changed(store: Store, records: Records) -> None:
    """Write the records that change between commits: the applied index, and changed origins, sessions and tokens."""
    meta.put(store, _APPLIED_KEY, encode_snapshot_meta(records.applied))
    meta.put(store, _LINEAGE_AT_KEY, _LINEAGE_AT.pack(records.applied.index, records.write_index))
    lineage = struct.pack(f">{3 * len(records.lineage.terms)}Q", *records.lineage.numbers())
    if lineage != meta.get(store, _LINEAGE_KEY):
        meta.put(store, _LINEAGE_KEY, lineage)
    if records.skipped:
        meta.put(store, _SKIPPED_KEY, b"".join(_SKIPPED.pack(*name) for name in records.skipped))
    for origin, record in records.origins.take_changed():
        meta.put(store, _ORIGIN_PREFIX + _U64.pack(origin), record.encode())
    meta.put(store, _SESSIONS_KEY, _U64.pack(records.sessions.opened))
    for session_id, session in records.sessions.take_changed():
        key = _SESSION_PREFIX + _U64.pack(session_id)
        if session is None:
            meta.delete(store, key)
        else:
            meta.put(store, key, session.encode())
    write_tokens(store, records.tokens)


def delete_expired_sessions(store: Store, records: Records) -> None:
    """Delete some of the expired sessions."""
    for session_id in records.sessions.take_expired(SESSIONS_PER_SLICE):
        meta.delete(store, _SESSION_PREFIX + _U64.pack(session_id))


def write_members(store: Store, table: MemberTable) -> None:
    meta.put(store, _MEMBERS_KEY, table.encode())


def _need(store: Store, key: bytes) -> bytes:
    found = meta.get(store, key)
    if found is None:
        raise CorruptionError(f"{store.environment.path}: the record {key!r} is missing")
    return found


def _number(data: bytes) -> int:
    if len(data) != _U64.size:
        raise CorruptionError(f"a number has {len(data)} bytes: {data!r}")
    number: int = _U64.unpack(data)[0]
    return number
