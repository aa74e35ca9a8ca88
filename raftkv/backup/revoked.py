"""Keeps a restore to an earlier state from bringing back logins whose revocation is later in the same archive.

The later log is only read, and not applied, because it might be damaged, or have the entry that has stopped the cluster.
A *login* is the user of a login file (`raftkv.net.login_file`). `raftkv.backup.archive` defines timelines, segments,
bases and `Span`.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from raftkv.backup.archive import Archive, Progress, Span
from raftkv.backup.bases import empty_directory, open_base
from raftkv.backup.errors import BackupError, Damage
from raftkv.backup.plan import Plan
from raftkv.backup.replay import Replay
from raftkv.errors import StorageError
from raftkv.net.login_file import USER as LOGIN_USER
from raftkv.node.user_changes import changes_in
from raftkv.pb import store_pb2
from raftkv.pb.backup_pb2 import Base
from raftkv.state.auth.tokens import Tokens
from raftkv.state.machine import StateMachine
from raftkv.state.machine.config import StoreLimits
from raftkv.state.machine.users import change_users, load_users
from raftkv.state.mvcc.store import Store
from raftkv.wire import decode_entry


@dataclass
class Revoked:
    """The logins that an archive shows to be revoked. `is_complete` is False if a part of its log is missing."""

    logins: set[str] = field(default_factory=set)
    is_complete: bool = True

    @property
    def notes(self) -> list[str]:
        notes = [f"these logins were revoked later, and stay revoked: {', '.join(sorted(self.logins))}"]
        gap = "a later part of the archive is missing or was not read, and might revoke more logins: check raftkv login list"
        return [*(notes if self.logins else []), *([] if self.is_complete else [gap])]


def revoked_later(plan: Plan, replay: Replay, work_dir: Path, progress: Progress) -> Revoked:
    """Return the logins of a replayed state that the rest of the archive revokes. `work_dir` is for a snapshot."""
    logins = set(filter(LOGIN_USER.fullmatch, replay.machine.records.users.users))
    if not logins:
        return Revoked()
    archive, own = plan.archive, plan.span
    found = _deleted_in_log(archive, own, replay.segment, replay.machine.applied_index, progress)
    last = own
    for span in plan.spans[plan.spans.index(own) + 1 :]:
        if isinstance(span, Damage):
            found.is_complete = False
            continue
        base = span.bases[0] if span.bases else Base(segment=1, stamp={"index": span.timeline.start.index})
        later = _deleted_in_log(archive, span, base.segment, base.stamp.index, progress)
        found = Revoked(found.logins | later.logins, found.is_complete and later.is_complete)
        if span.bases and span.timeline.cluster_id == own.timeline.cluster_id:
            last = span  # The backup has missed a part of the log, and has begun this timeline.
    if (last is not own or not found.is_complete) and last.bases[-1].stamp.index > replay.machine.applied_index:
        kept = _users_in_last_base(archive, last, replay.machine, work_dir, progress)
        if kept is None:
            found.is_complete = False
        else:
            found.logins |= logins - kept
    return Revoked(found.logins & logins, found.is_complete)


def _deleted_in_log(archive: Archive, span: Span, first_segment: int, index: int, progress: Progress) -> Revoked:
    """Return the users that are deleted after the entry `index`."""
    found = Revoked()
    numbers = range(first_segment, span.segment_count + 1)
    for segment in archive.segments(span.timeline, numbers, progress, "looking for revoked logins"):
        if isinstance(segment, Damage):
            continue  # The next segment shows whether entries are missing.
        try:
            entries = [*map(decode_entry, segment.entries[max(0, index - segment.start.index) :])]
        except ValueError:  # A newer release has written them.
            continue
        found.is_complete &= segment.start.index <= index
        found.logins.update(change.user_delete.name for change in changes_in(entries) if change.HasField("user_delete"))
        index = max(index, segment.start.index + len(segment.entries))
    found.is_complete &= index >= span.stamp.index and not span.damage
    return found


def _users_in_last_base(
    archive: Archive, span: Span, earlier: StateMachine, work_dir: Path, progress: Progress
) -> set[str] | None:
    """Return None if that snapshot cannot be opened, or the cluster has gone back in time since `earlier`. A restore
    drops logins that nobody has revoked.
    """
    with TemporaryDirectory(dir=work_dir) as directory:
        state = empty_directory(Path(directory, "state"))
        try:
            machine = open_base(archive, span.timeline, span.bases[-1], state, progress)
        except (BackupError, StorageError, OSError):  # The restore does not depend on it, and gets a note instead.
            return None
        try:
            is_same_history = machine.records.table.branches == earlier.records.table.branches
            return set(machine.records.users.users) if is_same_history else None
        finally:
            machine.close(commit=False)


def revoke(state: Path, logins: Iterable[str]) -> None:
    """Delete logins and their roles in a state that is closed."""
    with closing(Store(state, map_bytes=StoreLimits().map_bytes)) as store:
        users = load_users(store)
        for name in sorted(logins):
            users = change_users(store, users, Tokens(), store_pb2.AuthChange(user_delete={"name": name}))
            if name in users.roles:
                users = change_users(store, users, Tokens(), store_pb2.AuthChange(role_delete={"role": name}))
        store.commit()
