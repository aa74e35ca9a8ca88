"""Reads saved snapshots, and turns one into the state of a new cluster, for `raftkv.offline.restoring`."""

from __future__ import annotations

import hashlib
import os
import secrets
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from raftkv.errors import CorruptionError, DataDirError
from raftkv.net.timelines import timeline_of
from raftkv.pb import store_pb2
from raftkv.state.auth import UserTable
from raftkv.state.machine import records
from raftkv.state.machine.config import Bootstrap, StoreLimits
from raftkv.state.machine.etcd_snapshot import convert_etcd_snapshot
from raftkv.state.machine.export import CHUNK_BYTES, read_export
from raftkv.state.machine.members import MemberTable
from raftkv.state.machine.snapshot import read_seal
from raftkv.state.mvcc.checking import check_state
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.hashing import hash_now
from raftkv.state.mvcc.lmdb_file import PageFile
from raftkv.state.mvcc.offline_summary import Summary, summarize
from raftkv.state.mvcc.store import Store
from raftkv.system.disk import disk_errors, sync_directory
from raftkv.version import ETCD_STORAGE_VERSION


@dataclass(frozen=True, slots=True)
class SnapshotStatus:
    """Summary of the content of a saved snapshot."""

    summary: Summary
    size: int
    """Size of the snapshot file, in bytes, without the digest at its end."""
    version: str
    """The version of etcd's API that all members supported, such as `3.7.0`."""
    has_digest: bool
    """False for a database file from a data directory."""


def snapshot_status(
    path: Path, *, accepts_database: bool = False, progress: Callable[[str], object] = str
) -> SnapshotStatus:
    """Check a saved snapshot, and return a summary. A snapshot of etcd is first converted in a temporary directory.

    With `accepts_database`, the file may also be a database file from a data directory, which has no digest.

    Raises:
        CorruptionError: the file is truncated, altered, or not a snapshot of raftkv.
        StorageError: the file cannot be read.
    """
    export = read_export(path, accepts_database=accepts_database)
    with disk_errors(f"cannot read {path}"):
        size = path.stat().st_size // 512 * 512 if export.has_digest else export.data_bytes
        if export.is_of_etcd:
            with tempfile.TemporaryDirectory(prefix="raftkv-status-") as state:
                version = convert_etcd_snapshot(path, Path(state), progress=progress)
                progress("computing the hash")
                summary = summarize(Path(state, DATA_FILE))
        else:
            summary = summarize(path)
            version = ETCD_STORAGE_VERSION
    return SnapshotStatus(summary, size, version, export.has_digest)


def copy_state(path: Path, state: Path, *, skip_hash_check: bool, progress: Callable[[str], object] = str) -> bool:
    """Copy the database in `path`, a snapshot (*sealed* by a trailer) or a data file, to the empty directory `state`.

    Returns whether the file was a snapshot. The data file of a member might lack the latest writes, which are only in
    its log.

    Raises:
        CorruptionError: the file is truncated, altered, or not a database of raftkv.
        DataDirError: the database has an unknown format.
        DiskFullError, StorageError
    """
    export = read_export(path, skip_hash_check=skip_hash_check)
    if export.is_of_etcd:
        convert_etcd_snapshot(path, state, progress=progress)
        return True
    if not export.is_sealed and not skip_hash_check:
        raise CorruptionError(f"{path} is not a raftkv snapshot, or is truncated")
    data = state / DATA_FILE
    with disk_errors(f"cannot copy {path} to {state}"):
        check_state(path)
        if export.is_sealed:
            _copy(path, data, export.data_bytes)
            os.truncate(data, read_seal(data).data_bytes)
        else:
            with PageFile(path) as file:
                # A data file is as long as LMDB's map, but only its beginning contains data, so copy only the
                # beginning.
                _copy(path, data, file.used_bytes)
    return export.is_sealed


def make_new_cluster(
    state: Path, bootstrap: Bootstrap, jump: store_pb2.Jump, *, is_checked: bool = False
) -> tuple[int, UserTable]:
    """Turn the state in a directory into the state of a new cluster, and sync it. Returns its ID and its users.

    Its first leader completes `jump`, the revision bump after a restore (`jumps`). A `Branch` records where the new
    history (*timeline*) leaves the old one (`raftkv.net.timelines`). `is_checked` saves the check of a state that a
    state machine has just closed.

    Raises:
        CorruptionError, DataDirError, DiskFullError, StorageError
    """
    # The ID of a cluster with several members depends on the keys.
    store = Store(state, map_bytes=StoreLimits().map_bytes, without_keys=is_checked and len(bootstrap.members) == 1)
    try:
        old = records.load(store)
        if old is None:
            raise DataDirError(f"{state} holds no state")
        cluster_id = _new_cluster_id(store, old, bootstrap, jump)
        parent = timeline_of(old.cluster_id, old.table.branches)
        branch = store_pb2.Branch(parent=parent, revision=store.revision, timeline=cluster_id)
        table = MemberTable(
            tuple(bootstrap.members),
            bootstrap.removed,
            branches=old.table.branches,
            pending_jump=jump,
            sources=old.table.sources,
        )
        records.write_new_identity(store, old, cluster_id, table.with_branch(branch), bootstrap.membership)
        store.commit()
    finally:
        store.close()
    with disk_errors(f"cannot write {state}"):
        sync_directory(state)
    return cluster_id, old.users


def _new_cluster_id(store: Store, old: records.Records, bootstrap: Bootstrap, jump: store_pb2.Jump) -> int:
    """Return a cluster ID that is the same only for members with the same initial state.

    The members of a cluster are restored by separate commands, so the cluster ID is computed from the flags and from
    the content of the snapshot. A cluster with only one member gets a random ID.
    """
    if len(bootstrap.members) == 1:
        return secrets.randbits(64) or 1
    applied, mark = old.applied, old.lineage.term_at(old.applied.index).mark
    content = hash_now(store, 0).hash
    first = (bootstrap.cluster_id, old.cluster_id, applied.index, applied.term, mark, content, jump.SerializeToString())
    return int.from_bytes(hashlib.sha256(repr(first).encode()).digest()[:8], "big") or 1


def _copy(source: Path, target: Path, size: int) -> None:
    """Copy the first `size` bytes of a file, and sync them."""
    with source.open("rb") as read_from, target.open("wb") as write_to:
        while size and (chunk := read_from.read(min(CHUNK_BYTES, size))):
            write_to.write(chunk)
            size -= len(chunk)
        write_to.flush()
        os.fsync(write_to.fileno())
    if size:
        raise CorruptionError(f"{source} ends {size} bytes early")
