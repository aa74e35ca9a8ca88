"""Converts a snapshot file of etcd 3.4 to 3.7 into a state of raftkv, with the same revisions and history.

    bucket       key                                    value
    key          main 8 │ "_" │ sub 8 │ "t" if deleted    KeyValue
    meta         scheduledCompactRev, finishedCompactRev  a revision, as in the bucket `key`
    lease        ID                                       EtcdLease
    auth         authEnabled, authRevision                one byte; eight bytes
    authUsers    name                                     User, with a bcrypt hash
    authRoles    name                                     Role

Members and alarms are left out, as in every restore. The result depends only on the file, so that members which are
restored separately have equal states.

Source: etcd's server/storage/schema, and `restore` in server/storage/mvcc/kvstore.go.
"""

from __future__ import annotations

import hashlib
import struct
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from raftkv.lineage import Lineage, Term
from raftkv.pb import auth_pb2, mvcc_pb2, rpc_pb2, store_pb2
from raftkv.raft.types import Membership, SnapshotMeta
from raftkv.state.auth.users import Permission, Role, User, UserTable
from raftkv.state.lease.commands import grant
from raftkv.state.lease.validate import TTL_MAX_S
from raftkv.state.machine import records
from raftkv.state.machine.bbolt_file import BboltFile
from raftkv.state.machine.config import Bootstrap, StoreLimits
from raftkv.state.machine.users import write_users
from raftkv.state.mvcc.lmdb_library import lmdb_errors
from raftkv.state.mvcc.schema import NEVER_COMPACTED
from raftkv.state.mvcc.store import Store
from raftkv.state.replicated_limits import NAME_BYTES_MAX
from raftkv.system.disk import disk_errors

_REVISION = struct.Struct(">qcq")
_TOMBSTONE: Final = b"t"
_LIMITS: Final = StoreLimits()


def convert_etcd_snapshot(path: Path, state: Path, *, progress: Callable[[str], object] = str) -> str:
    """Write the data of etcd's file `path` to the empty directory `state`. Returns etcd's version, such as `3.5.0`.

    The state has no members until `restoring.make_new_cluster` adds them. `progress` regularly receives a line that
    says how much was converted.

    Raises:
        CorruptionError: the file is damaged or truncated, or was not written by etcd.
        DiskFullError, StorageError
    """
    with disk_errors(f"cannot convert {path} in {state}"), lmdb_errors("convert", state), path.open("rb") as file:
        etcd = BboltFile(file, path)
        if not (etcd.has(b"key") and etcd.has(b"meta")):
            raise etcd.damaged("it lacks the buckets of etcd")
        identity = int.from_bytes(hashlib.file_digest(file, "sha256").digest()[:8], "big") or 1
        store = Store(state, map_bytes=_LIMITS.map_bytes + 2 * path.stat().st_size)
        try:
            _copy_leases(etcd, store, progress)
            _copy_history(etcd, store, progress)
            write_users(store, _users_of(etcd))
            records.write_new(store, _first_records(identity))
            store.commit()
            return (etcd.get(b"cluster", b"clusterVersion") or b"").decode()
        except (DecodeError, UnicodeDecodeError, struct.error) as error:
            raise etcd.damaged(f"a record cannot be decoded: {error}") from error
        finally:
            store.close()


def _first_records(identity: int) -> records.Records:
    """Return the state machine's records for a converted state, which treat all its data as the result of log entry 1.
    No log contains this entry, so members that join later get a snapshot. `identity` serves as the ID of the cluster,
    and as the mark of the first term (`raftkv.lineage`).
    """
    membership = Membership(voters=frozenset({identity}))
    first = records.first(Bootstrap(cluster_id=identity, members=[], membership=membership))
    first.applied = SnapshotMeta(1, 1, membership)
    first.lineage, first.write_index = Lineage((Term(1, 1, identity),)), 1
    return first


def _committing(
    etcd: BboltFile, bucket: bytes, store: Store, progress: Callable[[str], object]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield the records of a bucket, and commit the store at intervals to limit the changed pages in memory."""
    count = size = done_bytes = 0
    for done, (key, value) in enumerate(etcd.records(bucket), 1):
        yield key, value
        count, size = count + 1, size + len(value)
        if count >= _LIMITS.commit_pages or size >= _LIMITS.commit_bytes:
            store.commit()
            store.environment.grow_if_half_full()
            done_bytes += size
            progress(
                f"converting etcd's {bucket.decode()}s: {done:,} records, {done_bytes // 10**6:,} MB of at most {etcd.size // 10**6:,} MB"
            )
            count = size = 0


def _copy_leases(etcd: BboltFile, store: Store, progress: Callable[[str], object]) -> None:
    """Grant all leases with their full TTL, so that their owners have time to find the new cluster."""
    for _, value in _committing(etcd, b"lease", store, progress):
        lease = store_pb2.EtcdLease.FromString(value)
        if not lease.ID or not 0 < lease.TTL <= TTL_MAX_S or store.leases.exists(lease.ID):
            raise etcd.damaged(f"the lease {lease.ID:x} is invalid")
        grant(store, rpc_pb2.LeaseGrantRequest(ID=lease.ID, TTL=lease.TTL))


def _copy_history(etcd: BboltFile, store: Store, progress: Callable[[str], object]) -> None:
    keys_of_ended_leases = Counter[int]()
    previous = (1, 0)
    for name, value in _committing(etcd, b"key", store, progress):
        main, sub = revision = _revision_in(etcd, name.removesuffix(_TOMBSTONE) if len(name) > _REVISION.size else name)
        if revision <= previous:
            raise etcd.damaged(f"revision {main}.{sub} is out of order")
        previous = revision
        if not value:
            continue  # `etcdutl snapshot restore --bump-revision` stores the new revision without a key.
        change = _change_in(etcd, main, value, is_deletion=len(name) > _REVISION.size)
        former = store.add_history(change, sub)
        for lease, step in ((change.lease, 1), (former, -1)):
            if lease and not store.leases.exists(lease):
                keys_of_ended_leases[lease] += step
                if not keys_of_ended_leases[lease]:
                    del keys_of_ended_leases[lease]
    # etcd never deletes a key whose lease is missing. raftkv needs the lease to exist, so it gets the maximum TTL.
    for lease in sorted(keys_of_ended_leases):
        grant(store, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=TTL_MAX_S))
    # In etcd, a compaction takes effect when it is scheduled. It might have removed the latest revision's records.
    stored = (etcd.get(b"meta", name) for name in (b"scheduledCompactRev", b"finishedCompactRev"))
    compacted = max((_revision_in(etcd, one)[0] for one in stored if one), default=NEVER_COMPACTED)
    store.end_history(max(previous[0], compacted), compacted)


def _revision_in(etcd: BboltFile, data: bytes) -> tuple[int, int]:
    main, separator, sub = _REVISION.unpack(data)
    if separator != b"_" or sub < 0:
        raise etcd.damaged(f"{data.hex()} is no revision")
    return main, sub


def _change_in(etcd: BboltFile, main: int, value: bytes, *, is_deletion: bool) -> mvcc_pb2.KeyValue:
    found = mvcc_pb2.KeyValue.FromString(value)
    is_put = found.mod_revision == main and found.version > 0 and 0 < found.create_revision <= main
    if not found.key or not (is_deletion or is_put):
        raise etcd.damaged(f"a change of revision {main} is invalid")
    return mvcc_pb2.KeyValue(key=found.key, mod_revision=main) if is_deletion else found


def _users_of(etcd: BboltFile) -> UserTable:
    """Return the users and roles. As in etcd, signed tokens are invalid if they predate the last auth change."""
    (revision,) = struct.unpack(">Q", etcd.get(b"auth", b"authRevision") or struct.pack(">Q", 1))
    users, roles = {}, {}
    for name, value in etcd.records(b"authUsers"):
        user = auth_pb2.User.FromString(value)
        users[_name_in(etcd, name)] = User(
            password=user.password.decode(),
            is_without_password=user.options.no_password,
            roles=tuple(sorted(user.roles)),
            since=revision,
        )
    for name, value in etcd.records(b"authRoles"):
        granted = auth_pb2.Role.FromString(value).keyPermission
        roles[_name_in(etcd, name)] = Role(tuple(sorted(Permission(p.key, p.range_end, p.permType) for p in granted)))
    is_on = etcd.get(b"auth", b"authEnabled") == b"\x01"
    return UserTable(is_on=is_on, revision=revision, since=revision, users=users, roles=roles)


def _name_in(etcd: BboltFile, name: bytes) -> str:
    if len(name) > NAME_BYTES_MAX:
        raise etcd.damaged(f"the name of a user or role has {len(name)} bytes; allowed: up to {NAME_BYTES_MAX}")
    return name.decode()
