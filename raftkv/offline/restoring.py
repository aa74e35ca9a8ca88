"""Reads and changes the data directory of a stopped member, for the commands `raftkv snapshot restore`, `raftkv
snapshot save --data-dir` and `raftkv defrag --data-dir`.

The writes of the last second or so are only in the log, so a copy of the database is complete only after the log was
applied to it. That includes entries that might not be committed, as a newly elected leader would commit them, too.

A restore builds the new data directory in a hidden scratch directory, which it locks:

    .NAME.restoring     beside the data directory NAME, if that does not exist. It is renamed to NAME at the end.
    NAME/.restoring     if NAME exists, because it is usually the volume of a container. Its files are moved up at the
                        end, raftkv.json last.

The scratch directory is also the *mark* by which an unfinished restore is recognized. It stays after an interruption,
and a node refuses to start with an empty store until another restore has finished.
"""

from __future__ import annotations

import glob
import logging
import os
import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from pathlib import Path

from raftkv.config import ServerConfig
from raftkv.config.exposure import MARKS, Protection
from raftkv.errors import ConfigError, CorruptionError, DataDirError
from raftkv.net.login_file import USER as LOGIN_USER
from raftkv.node import unapplied_entries
from raftkv.node.recovery import start_in_term
from raftkv.pb import store_pb2
from raftkv.raft.types import Entry
from raftkv.state.auth.users import ROOT, UserTable
from raftkv.state.lease.clock import wall_clock_ms
from raftkv.state.machine import Bootstrap, StateMachine
from raftkv.state.machine.export import exported
from raftkv.state.machine.jumps import JumpOptions, term_by_clock
from raftkv.state.machine.replay import replay_entries
from raftkv.state.machine.restoring import copy_state, make_new_cluster
from raftkv.state.machine.skipping import FLAG, NO_SKIPS, Skips
from raftkv.state.mvcc.environment import DATA_FILE
from raftkv.state.mvcc.environment import LOCK_FILE as DATABASE_LOCK_FILE
from raftkv.state.mvcc.lmdb_library import check_host
from raftkv.storage import OS_FILES, DataDir, Identity
from raftkv.storage.data_dir import FORMAT_FILE, LOCK_FILE, foreign_files
from raftkv.storage.owners import owner_kept
from raftkv.storage.recovery import replay
from raftkv.system.disk import RANDOM_PART, claim, disk_errors, locked_if_free, sync_directory, temporary_name

log = logging.getLogger("raftkv.restore")

RESTORING = ".restoring"
SNAPSHOT_PREFIX = ".snapshot-"
LOGINS_RESTORED = "the restored cluster has these logins, even if they were revoked since, and no later ones: %s"
_SNAPSHOT_ADVICE = "from a running member, save a snapshot without --data-dir"


def restore(
    path: Path,
    config: ServerConfig,
    *,
    skip_hash_check: bool = False,
    without_log: bool = False,
    fencing: JumpOptions | None = None,
    progress: Callable[[str], object] = str,
) -> Identity:
    """Create the data directory `config.data_dir` from the database in `path`. To use the new data directory, start the
    member with the flags that were given for the restore.

    Args:
        path: a saved snapshot, or, with `skip_hash_check`, the data file in the data directory of a stopped member.
        config: flags of the new member. Its `skip_entry` (`--skip-entry`) applies to the log of the stopped member.
        skip_hash_check: accept a file without a digest at its end.
        without_log: accept a data file whose log is lost or damaged. Without its log, a data file lacks the last writes.
        fencing: options for the *jump*, the log entry that raises the revision and ends the renewal of leases after a
            restore (`raftkv.state.machine.jumps`). They must be the same for every member. By default, it does both.
        progress: receives a line that describes the current step.

    Raises:
        DataDirError: the data directory is not empty or cannot be created, another restore is filling it, or the member
            that has the file `path` is running.
        CorruptionError: the file or its log is damaged, or was not written by raftkv.
        ConfigError: the log that belongs to the data file is missing, or the clock is wrong.
        StorageError: the disk failed.
    """
    skips, fencing = Skips.parse(config.skip_entry), fencing or JumpOptions()
    with new_data_dir(config) as new:
        fencing.check_clock(path)
        _copy_with_log(
            path, new.state_path, skips, skip_hash_check=skip_hash_check, without_log=without_log, progress=progress
        )
        progress("checking the restored data")
        return new.make_cluster(fencing.jump())


class NewDataDir:
    """A data directory during a restore. Put a state into the empty `state_path`, and then call `make_cluster`."""

    def __init__(self, data_dir: DataDir, config: ServerConfig) -> None:
        self._data_dir = data_dir
        self._config = config
        self.state_path = data_dir.state_path

    def make_cluster(self, jump: store_pb2.Jump, *, is_checked: bool = False) -> Identity:
        """See `make_new_cluster`."""
        config = self._config
        bootstrap = Bootstrap(
            cluster_id=config.cluster_id, members=config.initial_members(), membership=config.initial_membership()
        )
        cluster_id, users = make_new_cluster(self.state_path, bootstrap, jump, is_checked=is_checked)
        _keep_requiring_certificates(self._data_dir.path, users)
        if len(bootstrap.members) > 1:  # A single member gets a new cluster ID each time.
            start_in_term(self._data_dir.wal_path, term_by_clock(wall_clock_ms()))
        identity = Identity(cluster_id, config.member_id, config.name)
        self._data_dir.change_owner(identity)
        return identity


def report_logins(users: UserTable) -> list[str]:
    """Log and return the logins of data that has gone back: the users of login files (`raftkv.net.login_file`)."""
    logins = sorted(filter(LOGIN_USER.fullmatch, users.users))
    if logins:
        log.warning(LOGINS_RESTORED, ", ".join(logins))
    return logins


def _keep_requiring_certificates(data_dir: Path, users: UserTable) -> None:
    """If the users show that their cluster has required client certificates, create the file that makes the new member
    require them, too (`raftkv.config.exposure`).
    """
    logins = report_logins(users)
    if users.is_on and (logins or users.users[ROOT].is_without_password):
        (data_dir / MARKS[Protection.CERTIFICATE]).touch()


@contextmanager
def new_data_dir(config: ServerConfig) -> Iterator[NewDataDir]:
    """Yield a data directory that becomes `config.data_dir` if the context ends without an exception."""
    check_host()
    target = config.data_dir
    identity = Identity(config.cluster_id, config.member_id, config.name)
    with (
        disk_errors(f"cannot make the data directory {target}"),
        owner_kept(target, like=target),
        _restoring(target) as scratch,
    ):
        with closing(DataDir.open(scratch, create=identity)) as data_dir:
            yield NewDataDir(data_dir, config)
        check_free(target)  # A node might have been starting when the restore began.
        if scratch.name == RESTORING:
            _move_up(scratch)
        else:
            scratch.rename(target)
        sync_directory(scratch.parent)


def refuse_unfinished_restore(data_dir: Path) -> None:
    """Raises DataDirError if a restore of this directory has begun, and the directory has no data yet."""
    if not os.path.exists(data_dir / FORMAT_FILE) and (marks := _scratch_directories_of(data_dir)):
        raise DataDirError(
            f"the restore of {data_dir} has not finished: repeat raftkv snapshot restore or raftkv backup restore, or "
            f"remove {marks[0]} to start without the data"
        )


def refuse_start_beside_etcd(name: str) -> None:
    """Raises DataDirError if the default data directory of the member `name` is missing, and etcd's default exists."""
    if not os.path.lexists(f"{name}.raftkv") and os.path.isdir(f"{name}.etcd/member"):
        raise DataDirError(
            f"{name}.etcd is a data directory of etcd, which raftkv does not read: start an empty store with "
            f"--data-dir {name}.raftkv, and copy the running etcd with raftkv migrate etcd://HOST:PORT"
        )


def _scratch_directories_of(target: Path) -> list[Path]:
    """Return the scratch directories of unfinished restores. Older ones have a random suffix."""
    beside = f".{glob.escape(target.name)}{RESTORING}"
    patterns = (
        (target, RESTORING),
        (target, f".*{RESTORING}-{RANDOM_PART}"),
        (target.parent, beside),
        (target.parent, f"{beside}-{RANDOM_PART}"),
    )
    # Unlike `Path.glob`, this function finds nothing in a directory that cannot be read.
    return [directory / name for directory, pattern in patterns for name in glob.glob(pattern, root_dir=directory)]


@contextmanager
def _restoring(target: Path) -> Iterator[Path]:
    """Yield an empty, locked scratch directory for a restore, and remove the files of earlier attempts.

    After a failure, the directory is emptied but kept, to mark the restore as unfinished. It is removed instead if this
    was the first attempt and its input was refused, or if `target` has become a data directory meanwhile.
    """
    check_free(target)
    marks = _scratch_directories_of(target)
    scratch = target / RESTORING if target.is_dir() else target.with_name(f".{target.name}{RESTORING}")
    earlier = [mark for mark in marks if mark != scratch]
    with ExitStack() as locks:
        for mark in (*earlier, scratch):
            mark.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not locks.enter_context(locked_if_free(mark, os.O_RDONLY | os.O_DIRECTORY)):
                raise DataDirError(f"another restore of {target} is running")
        try:
            sync_directory(scratch.parent)
            for mark in (scratch, *earlier):
                _undo(mark, target)
            for mark in earlier:
                mark.rmdir()
            yield scratch
        except BaseException as error:
            with suppress(OSError):  # The original error is more useful, and the next restore cleans up again.
                _undo(scratch, target)
                is_refused = isinstance(error, (ConfigError, CorruptionError, DataDirError))
                if (is_refused and not marks) or (target / FORMAT_FILE).exists():
                    scratch.rmdir()
            raise


def _moved_up(mark: Path, target: Path) -> list[str]:
    """Return the directories of `target` that an interrupted restore has moved there from `mark`."""
    if mark.parent != target or not (mark / FORMAT_FILE).exists() or (target / FORMAT_FILE).exists():
        return []
    return [name for name in ("state", "wal") if (target / name).exists() and not (mark / name).exists()]


def _undo(mark: Path, target: Path) -> None:
    """Remove everything that an unfinished restore has written, except for its scratch directory itself."""
    for name in _moved_up(mark, target):
        shutil.rmtree(target / name)
    for path in list(mark.iterdir()):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()


def _copy_with_log(
    path: Path,
    state: Path,
    skips: Skips,
    *,
    skip_hash_check: bool,
    without_log: bool,
    progress: Callable[[str], object],
) -> None:
    """Copy a database to an empty directory, and apply its log if it belongs to a stopped member."""
    member = path.absolute().parent.parent
    is_member = skip_hash_check and path.name == DATA_FILE and (member / FORMAT_FILE).exists()
    with DataDir.held(member, advice=_SNAPSHOT_ADVICE) if is_member else nullcontext():
        if is_member and not without_log:
            _open_copy(member, state, skips).close()
        elif skips.names:
            raise ConfigError(
                f"{FLAG}: no log is read; allowed: state/data.mdb of a stopped member, with --skip-hash-check"
            )
        elif not copy_state(path, state, skip_hash_check=skip_hash_check, progress=progress) and not without_log:
            raise ConfigError(
                f"{path} is the database of a member without its log, which has the last writes; allowed: the file in the data "
                "directory of the stopped member, a snapshot from `raftkv snapshot save --data-dir DIR`, or --without-log"
            )


def copy_of_member(data_dir: Path, state: Path, skips: Skips) -> tuple[StateMachine, Sequence[Entry], int]:
    """Copy the database of a stopped member to an empty directory, and open it. Also returns the entries of the member's
    log that remain to be applied, and its stored commit index.
    """
    copy_state(data_dir / "state" / DATA_FILE, state, skip_hash_check=True)
    log = replay(OS_FILES, data_dir / "wal")
    if log is None:
        raise DataDirError(f"{data_dir / 'wal'} has lost the log, which has the last writes")
    machine = StateMachine.open(state)
    try:
        skips = skips.for_state(machine.applied_index, machine.records.skipped)
        entries = skips.emptied(unapplied_entries(machine, log.state.base, log.state.entries) or ())
    except BaseException:
        machine.close(commit=False)
        raise
    return machine, entries, log.state.hard_state.commit_index


def _open_copy(data_dir: Path, state: Path, skips: Skips) -> StateMachine:
    """Copy the database of a stopped member to an empty directory, and apply the member's log to the copy."""
    machine, entries, _ = copy_of_member(data_dir, state, skips)
    try:
        replay_entries(machine, entries)
    except BaseException:
        machine.close(commit=False)
        raise
    return machine


@contextmanager
def snapshot_of_member(data_dir: Path, scratch: Path, skips: Skips = NO_SKIPS) -> Iterator[Iterator[bytes]]:
    """Yield a snapshot of a stopped member in pieces, like `raftkv snapshot save`, without changing its data.

    `scratch` is an existing directory with space for a temporary copy of the database.

    Raises:
        DataDirError: the member is running, or `data_dir` is not a data directory.
        CorruptionError: the member's database or log is damaged.
        StorageError: the disk failed.
    """
    check_host()
    _remove_abandoned_copies(scratch)
    with _directory_for_copy(scratch) as copy:
        with DataDir.held(data_dir, advice=_SNAPSHOT_ADVICE):
            machine = _open_copy(data_dir, copy, skips)
        with closing(machine), machine.prepare_snapshot() as prepared, closing(prepared.stream()) as sealed:
            yield exported(sealed)


@contextmanager
def _directory_for_copy(directory: Path) -> Iterator[Path]:
    """Yield a temporary directory. Its lock is a file in it, because NFS does not lock directories for other hosts."""
    while True:
        with temporary_name(directory, SNAPSHOT_PREFIX) as copy:
            copy.mkdir(mode=0o700)
            lock = copy / LOCK_FILE
            try:
                file = lock.open("ab")
            except FileNotFoundError:
                continue  # Another process took the new directory for abandoned.
            with file:
                if claim(file.fileno(), lock):
                    yield copy
                    return


def _remove_abandoned_copies(directory: Path) -> None:
    """Remove the directories of `_directory_for_copy` whose process was killed."""
    for copy in directory.glob(SNAPSHOT_PREFIX + RANDOM_PART):
        # A directory that cannot be removed, such as one of another user, must not prevent a backup.
        with suppress(OSError):
            if copy.is_symlink() or not {LOCK_FILE, DATA_FILE, DATABASE_LOCK_FILE}.issuperset(os.listdir(copy)):
                continue
            with locked_if_free(copy / LOCK_FILE, os.O_RDWR | os.O_CREAT) as is_abandoned:
                if is_abandoned:
                    shutil.rmtree(copy)


def check_free(target: Path) -> None:
    """Raises DataDirError if `target` is a file, or a directory with other files than those of an unfinished restore."""
    with disk_errors(f"cannot look into {target}"):
        moved = {name for mark in _scratch_directories_of(target) for name in _moved_up(mark, target)}
        names = foreign_files(set(os.listdir(target)) - moved) if target.is_dir() else []
    if names or (os.path.lexists(target) and not target.is_dir()):
        held = f" and holds {names[0]}" if names else ""
        raise DataDirError(f'data-dir "{target}" exists{held}; allowed: a new directory, or an empty one')


def _move_up(scratch: Path) -> None:
    """Move everything from `scratch` to its parent. The file that marks a data directory comes last."""
    for path in sorted(scratch.iterdir(), key=lambda path: path.name == FORMAT_FILE):
        sync_directory(scratch.parent)  # The order must also hold after a power cut.
        path.rename(scratch.parent / path.name)
    scratch.rmdir()


def defragment_data_dir(path: Path) -> None:
    """Shrink the database of a stopped member by returning its free pages to the file system.

    Raises:
        DataDirError: the directory is in use, or is not a data directory.
        CorruptionError, DiskFullError, StorageError: the defragmentation failed, and the data is unchanged.
    """
    check_host()
    if not path.is_dir():
        raise DataDirError(f"{path} is not a data directory of raftkv: there is none")
    with (
        owner_kept(path, like=path / LOCK_FILE),
        closing(DataDir.open(path, create=None)) as data_dir,
        closing(StateMachine.open(data_dir.state_path)) as machine,
    ):
        machine.defragment()
