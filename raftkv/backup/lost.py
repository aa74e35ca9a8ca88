"""Lists the writes that the disks of a lost site contain, and that a take-over or a restore lacks.

A take-over is a restore from the standby database (`raftkv.backup.take_over`). `raftkv.backup.archive` defines
timelines, bases, stamps and `Span`. `Skips` are the log entries of `--skip-entry`, which are treated as empty.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from raftkv.backup.archive import Archive, Progress, Span
from raftkv.backup.bases import empty_directory
from raftkv.backup.errors import BackupError
from raftkv.backup.replay import Target, restored
from raftkv.backup.revert import keys_in, pairs_of
from raftkv.offline.restoring import copy_of_member
from raftkv.pb import mvcc_pb2, rpc_pb2
from raftkv.state.auth import THE_NODE
from raftkv.state.auth.users import UserTable
from raftkv.state.machine import StateMachine
from raftkv.state.machine.replay import replay_entries
from raftkv.state.machine.skipping import NO_SKIPS, Skips
from raftkv.state.mvcc.history import ChangeReader
from raftkv.storage import DataDir

SLICE_RECORDS: Final = 1000
SLICE_BYTES: Final = 4 << 20


@dataclass(frozen=True, slots=True)
class LostWrite:
    """A change of one key. A deletion has version 0, and revision 0 if that is unknown.

    `is_certain` is False if the disks do not show that the write was committed. It might have been acknowledged
    nevertheless, because members store their commit index late.
    """

    kv: mvcc_pb2.KeyValue
    is_certain: bool


@dataclass(frozen=True, kw_only=True)
class Loss:
    """The changes that the old disks have after a revision.

    Attributes:
        after_revision: the last revision that the new cluster has.
        writes: can be iterated once.
        users: describes the users and roles that differ.
        warnings: why the list might be incomplete.
    """

    after_revision: int
    writes: Iterator[LostWrite]
    users: Sequence[str]
    warnings: Sequence[str]


@dataclass(frozen=True)
class _Disk:
    machine: StateMachine
    certain_revision: int
    member_ids: frozenset[int]
    """The owners of all disks that were compared."""


def find_loss(
    archive: Archive,
    data_dirs: Sequence[Path],
    after_revision: int,
    scratch: Path,
    opened: ExitStack,
    progress: Progress,
    skips: Skips = NO_SKIPS,
) -> Loss:
    """Compare the data of stopped members with the archive, without changing either.

    `after_revision` is the revision that was restored; 0 stands for that of the take-over. `scratch` is an empty
    directory with space for three copies of the database. The empty stack `opened` receives what must stay open while
    the writes are read.

    Raises:
        BackupError, StorageError
    """
    disk = _latest_of(data_dirs, skips, scratch, opened, progress)
    old = disk.machine
    found = archive.spans()
    spans = [span for span in found if isinstance(span, Span)]
    founder = old.records.lineage.founder  # A random number from the cluster's first leader; 0: unknown.
    own = [
        span
        for span in spans
        if span.bases
        and span.timeline.cluster_id == old.records.cluster_id
        and (span.timeline.founder == founder or not (span.timeline.founder and founder))
    ]
    if not own and not any(span.timeline.founder == founder for span in spans if founder):
        raise BackupError(f"{archive} has no backup of the cluster {old.records.cluster_id:x}, whose disks these are")
    forks = [span.timeline for span in spans if span.timeline.parent in {one.number for one in own}]
    if after_revision:
        target = Target(revision=after_revision)
        span = next((one for one in reversed(own) if target.allows(one.bases[0].stamp)), None)
    elif forks:
        target, after_revision = Target(index=forks[-1].start.index), forks[-1].parent_revision
        span = next(one for one in own if one.number == forks[-1].parent)
    else:  # The old site might have written to the archive after the restore.
        raise BackupError(
            f"{archive} shows no take-over from these disks; pass the revision that was restored as --after-revision"
        )
    warnings = [f"a take-over might be unknown, because {one}" for one in found if not isinstance(one, Span)]
    if old.revision < after_revision:
        warnings.append(f"these disks end at revision {old.revision}, so they are not the last state of the cluster")
    if 2 * len(disk.member_ids & old.membership.voters) <= len(old.membership.voters):
        warnings.append(f"the list is complete only with the disks of most of the {len(old.membership.voters)} voters")
    new = None
    if span is None:
        warnings.append(
            f"the archive no longer has revision {after_revision}, so users, and deletions in a compacted history, are "
            "not listed"
        )
    else:
        # A take-over also uses the segments that await their upload, so it can reach further than the archive.
        is_beyond = target.index > span.end.index or target.revision > span.last_revision
        replay = restored(archive, span, Target() if is_beyond else target, scratch / "new", progress, skips)
        new = opened.enter_context(replay).machine
        if new.revision < after_revision:
            warnings.append(
                f"the archive ends at revision {new.revision}, so users, and deletions in a compacted history, are "
                "compared with that state"
            )
    if old.compact_revision > after_revision:
        warnings.append("the history is compacted, so only the last change of each key is listed")
        writes = _differences(old, new, after_revision, disk.certain_revision)
    else:
        writes = _changes(old, after_revision, disk.certain_revision)
    users = [] if new is None else _user_differences(old.records.users, new.records.users)
    return Loss(after_revision=after_revision, writes=writes, users=users, warnings=warnings)


def _latest_of(data_dirs: Sequence[Path], skips: Skips, scratch: Path, opened: ExitStack, progress: Progress) -> _Disk:
    """Open a copy of the member with the most up-to-date log, which has every committed write (Raft paper §5.4.1)."""
    paths = list(dict.fromkeys(path.resolve() for path in data_dirs))
    best: StateMachine | None = None
    certain_revision, spare = 0, "a"
    for number, path in enumerate(paths):
        progress(f"reading {path}", number, len(paths))
        with DataDir.held(path):
            machine, entries, commit_index = copy_of_member(path, empty_directory(scratch / spare), skips)
        with ExitStack() as closer:
            closer.enter_context(closing(machine))
            if best is not None and _are_different_clusters(best, machine):
                raise BackupError(f"{path} and {paths[0]} belong to different clusters")
            committed = max(0, commit_index - machine.applied_index)
            replay_entries(machine, entries[:committed])
            certain_revision = max(certain_revision, machine.revision)
            replay_entries(machine, entries[committed:])
            if best is None or _last_entry(machine) > _last_entry(best):
                opened.close()
                opened.push(closer.pop_all())
                best, spare = machine, "b" if spare == "a" else "a"
    assert best is not None, "no data directory is given"
    owners = (DataDir.identity_in(path) for path in paths)
    return _Disk(best, certain_revision, frozenset(owner.member_id for owner in owners if owner))


def _are_different_clusters(one: StateMachine, other: StateMachine) -> bool:
    """A cluster that was created again with the same flags has the same ID, but another founder."""
    founders = {one.records.lineage.founder, other.records.lineage.founder} - {0}
    return one.records.cluster_id != other.records.cluster_id or len(founders) > 1


def _last_entry(machine: StateMachine) -> tuple[int, int]:
    return machine.applied_term, machine.applied_index


def _changes(old: StateMachine, after_revision: int, certain_revision: int) -> Iterator[LostWrite]:
    reader = ChangeReader(after_revision + 1)
    while reader.revision <= old.revision:
        for change in old.changes(reader, records=SLICE_RECORDS, size=SLICE_BYTES, previous=False).changes:
            yield LostWrite(mvcc_pb2.KeyValue.FromString(change.stored), change.revision <= certain_revision)


def _differences(
    old: StateMachine, new: StateMachine | None, after_revision: int, certain_revision: int
) -> Iterator[LostWrite]:
    for before, after in pairs_of(() if new is None else keys_in(_reader(new), b"", 0), keys_in(_reader(old), b"", 0)):
        if after is not None and after.mod_revision > after_revision:
            yield LostWrite(after, after.mod_revision <= certain_revision)
        elif after is None and before is not None:
            yield LostWrite(mvcc_pb2.KeyValue(key=before.key), old.revision <= certain_revision)


def _reader(machine: StateMachine) -> Callable[[rpc_pb2.RangeRequest], rpc_pb2.RangeResponse]:
    """Return a function that reads keys with the node's own identity, which needs no permission."""
    return lambda request: machine.range(request, THE_NODE)


def _user_differences(old: UserTable, new: UserTable) -> list[str]:
    found = [] if old.is_on == new.is_on else [f"authentication was {'enabled' if old.is_on else 'disabled'}"]
    for kind, after, before in (("user", old.users, new.users), ("role", old.roles, new.roles)):
        for name in sorted(after.keys() | before.keys()):
            if after.get(name) != before.get(name):
                what = "added" if name not in before else "changed" if name in after else "deleted"
                found.append(f"{kind} {name} was {what}")
    return found
