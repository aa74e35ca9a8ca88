"""The data directory of a node, which belongs to one member of one cluster, and to one process at a time.

    <data-dir>/LOCK           flock; holds the pid of the process that uses the directory
               raftkv.json    format, identity, data id, runs, first term, checksum; replaced atomically
               peers.json     ids of the peers' data (`PeerRecords`)
               refused.json   why the data must not be used again, if it was refused (`refusal`)
               fingerprint/   tells these files from copies of them (`fingerprint`)
               wal/           the write-ahead log (`Wal`)
               state/         files of the state machine
               set-aside/     data of earlier members that was damaged or outdated (`set_aside`)

While a directory is being created, raftkv.json marks it as incomplete, so that the next start creates it again. One
with data but without raftkv.json or its log is refused, because a member that has lost its votes must not vote again.
"""

from __future__ import annotations

import json
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from raftkv.errors import DataDirError, DataLostError, DiskFullError
from raftkv.lineage import Term
from raftkv.storage.files import OS_FILES, FileSystem, read_file, replace_file
from raftkv.storage.owners import advice_for
from raftkv.storage.peer_records import PEERS_TEMPORARY, DataMark, checksum
from raftkv.storage.recovery import SEGMENT_NAME
from raftkv.storage.wal import Wal, WalOptions
from raftkv.system.disk import NO_SPACE

FORMAT: Final = 2
"""The format that a directory gets when it is opened. In format 1, the database might contain its index."""
STATE_DIRECTORY: Final = "state"
FORMAT_FILE: Final = "raftkv.json"
LOCK_FILE: Final = "LOCK"
_TEMPORARY: Final = FORMAT_FILE + ".tmp"
SET_ASIDE: Final = "set-aside"
_NOT_DATA: Final = frozenset(
    {LOCK_FILE, _TEMPORARY, PEERS_TEMPORARY, SET_ASIDE, "lost+found", "fixtures", "flight", "fingerprint"}
)
"""Files and directories with these names are not data of a member. `fixtures` contains self-signed certificates. The
node's log of events in `flight` (`flight_file`) can cover several members that have used the directory one after the
other.
"""
_ETCD_SUBDIRECTORY: Final = "member"
"""A directory with this subdirectory is a data directory of etcd."""
_FORMAT_FILE_BYTES_MAX: Final = 64 * 1024
RUNS_KEPT: Final = 256
"""Number of run ids that are kept. A *run* lasts from opening the directory to closing it. A peer that has seen none of
these runs can only compare their number, the `incarnation`.
"""

RandomBytes = Callable[[int], bytes]


@dataclass(frozen=True, slots=True)
class Identity:
    """The member that owns a directory. Ownership is checked by the cluster id and the member id, not by the name."""

    cluster_id: int
    member_id: int
    name: str


@dataclass(frozen=True, slots=True)
class _Description:
    """Content of raftkv.json."""

    identity: Identity
    data_id: int
    incarnation: int
    complete: bool
    run_ids: tuple[int, ...] = ()
    """The random ids of the last runs, oldest first."""
    first_term: Term | None = None
    """The first term of the cluster, whose random mark (`raftkv.lineage`) identifies its history even if the log and
    the database are damaged.
    """


class DataDir:
    """A data directory that this process has opened and locked. Close this object only after all objects that use files
    in the directory.

    Attributes:
        path: path of the directory.
        incarnation: number of times that the directory was opened. The number is different for each process, even after
            a crash.
        mark: identifies the data. Peers receive this mark, so that they notice if the data is lost or replaced.
        files: the file operations for this directory.
        earlier_run_ids: the ids of the runs before this one, oldest first.
    """

    def __init__(self, path: Path, files: FileSystem, lock: int, description: _Description) -> None:
        self.path = path
        self.incarnation = description.incarnation
        self.mark = DataMark(description.data_id, description.incarnation, run_id=description.run_ids[-1])
        self.earlier_run_ids = description.run_ids[:-1]
        self._description = description
        self._describing = threading.Lock()
        self.files = files
        self._lock: int | None = lock

    @property
    def identity(self) -> Identity:
        return self._description.identity

    @property
    def first_term(self) -> Term | None:
        return self._description.first_term

    @property
    def wal_path(self) -> Path:
        return self.path / "wal"

    @property
    def state_path(self) -> Path:
        return self.path / STATE_DIRECTORY

    @classmethod
    def open(
        cls,
        path: Path,
        *,
        create: Identity | None,
        wal_options: WalOptions | None = None,
        files: FileSystem = OS_FILES,
        random_bytes: RandomBytes = os.urandom,
    ) -> DataDir:
        """Lock the directory, check its owner, and durably increase its incarnation (the number of times it was
        opened).

        Args:
            path: the directory.
            create: the member that must own the directory. If there is no directory, it is created. If `create` is
                None, any owner is accepted, and nothing is created.
            wal_options: settings for the log in a new directory.
            files: the file system.
            random_bytes: returns the given number of random bytes.

        Raises:
            DataDirError: the directory is in use, belongs to another member, has a newer format, or is damaged or
                unreadable, or the disk is full. The error message is one line that names the directory.
        """
        with _data_dir_errors(path):
            if create is None and FORMAT_FILE not in files.listdir(path):
                raise DataDirError(f"{path} is not a data directory of raftkv: it has no {FORMAT_FILE}")
            files.mkdir(path)
            # Check the directory before LOCK is created, because the directory can belong to another program.
            _refuse_foreign_data(path, files)
            lock = _take_lock(path, files)
            try:
                return cls(path, files, lock, _open_locked(path, create, wal_options, files, random_bytes))
            except BaseException:
                files.close(lock)
                raise

    @staticmethod
    def identity_in(path: Path, *, files: FileSystem = OS_FILES) -> Identity | None:
        """Return the member that owns a directory, without locking the directory. Returns None if the directory has no
        owner or is incomplete.

        Raises:
            DataDirError: the directory is unreadable or damaged, or has a newer format.
        """
        found = _read_complete(path, files)
        return None if found is None else found.identity

    @staticmethod
    def first_term_in(path: Path) -> Term | None:
        """Return the recorded first term of the cluster, if there is one. See `identity_in`."""
        found = _read_complete(path, OS_FILES)
        return None if found is None else found.first_term

    def record_first_term(self, term: Term) -> None:
        """Durably record the first term of the cluster. Raises DataDirError if the disk fails."""
        self._replace(first_term=term)

    def _replace(self, **changes: Any) -> None:
        with self._describing, _data_dir_errors(self.path):
            description = replace(self._description, **changes)
            _write(self.path, description, self.files)
            self._description = description

    def start_over(self, identity: Identity, *, wal_options: WalOptions | None = None) -> None:
        """Delete the data of the current member, and prepare the directory for another member. The log and the state
        are deleted, so they must not be open.

        Call this method only if the directory's current member has never sent a vote or an acknowledgement. The data id
        stays the same, so peers still recognize the data.

        Raises:
            DataDirError: the disk failed. The directory is then incomplete, and the next call of `open` fills it.
        """
        description = replace(self._description, identity=identity, complete=False)
        with _data_dir_errors(self.path):
            self._description = _create(self.path, description, wal_options, self.files, os.urandom)

    def change_owner(self, identity: Identity) -> None:
        """Assign the directory to another member, if its owner never started. Raises DataDirError if the disk fails."""
        self._replace(identity=identity)

    @staticmethod
    @contextmanager
    def held(path: Path, *, advice: str = "stop the member first") -> Iterator[None]:
        """Lock the directory of a stopped member for reading. Nothing in it changes, so its disk can be read-only.

        Raises:
            DataDirError: the directory is in use, or is not a data directory of raftkv.
        """
        with _data_dir_errors(path):
            if FORMAT_FILE not in OS_FILES.listdir(path):
                raise DataDirError(f"{path} is not a data directory of raftkv: it has no {FORMAT_FILE}")
        with _shared_lock(path, advice=f"; {advice}"):
            yield

    @staticmethod
    @contextmanager
    def locked(path: Path) -> Iterator[None]:
        """Lock a directory whose data might be damaged or missing. The directory is created if it does not exist.
        One that this process cannot write to is locked for reading.

        Raises:
            DataDirError: the directory is in use, or the disk failed.
        """
        if os.path.isdir(path) and not os.access(path, os.W_OK):
            with _shared_lock(path):
                yield
            return
        with _data_dir_errors(path):
            OS_FILES.mkdir(path)
            lock = _take_lock(path, OS_FILES)
        try:
            yield
        finally:
            OS_FILES.close(lock)

    def close(self) -> None:
        """Release the lock. Closing the data directory several times is allowed."""
        lock, self._lock = self._lock, None
        if lock is not None:
            self.files.close(lock)


def _open_locked(
    path: Path,
    create: Identity | None,
    wal_options: WalOptions | None,
    files: FileSystem,
    random_bytes: RandomBytes,
) -> _Description:
    found = _read(path, files) if FORMAT_FILE in files.listdir(path) else None
    if found is not None and found.complete:
        return _reopen(path, _next_run(found, random_bytes), create, files)
    if create is None:
        raise DataDirError(f"{path} was never completely created; start its member to do that")
    found = found or _Description(create, _random_id(random_bytes), incarnation=0, complete=False)
    return _create(path, replace(_next_run(found, random_bytes), identity=create), wal_options, files, random_bytes)


def _next_run(found: _Description, random_bytes: RandomBytes) -> _Description:
    run_ids = (*found.run_ids, _random_id(random_bytes))[-RUNS_KEPT:]
    return replace(found, incarnation=found.incarnation + 1, run_ids=run_ids)


def foreign_files(names: Iterable[str]) -> list[str]:
    """Return the names of files in a directory that might belong to another program, in alphabetical order.

    Hidden names are left out, because the directory might be a home directory, or a volume on which the storage system
    keeps files.
    """
    return sorted(name for name in names if not name.startswith(".") and name not in _NOT_DATA)


def _refuse_foreign_data(path: Path, files: FileSystem) -> None:
    """Raises DataDirError if the directory contains files of another program."""
    names = set(files.listdir(path))
    if FORMAT_FILE in names:
        return
    if _ETCD_SUBDIRECTORY in names:
        raise DataDirError(
            f"{path} is a data directory of etcd, which raftkv does not read: start with another one, and copy the running etcd "
            "with raftkv migrate etcd://HOST:PORT"
        )
    if "wal" in names and _has_log(path, files):
        raise DataLostError(f"{path} has no {FORMAT_FILE}, although it has a log")
    if foreign := foreign_files(names):
        raise DataDirError(
            f"{path} is not empty (it holds {foreign[0]}) and has no {FORMAT_FILE}; use an empty directory"
        )


def _has_log(path: Path, files: FileSystem) -> bool:
    return any(SEGMENT_NAME.fullmatch(name) for name in files.listdir(path / "wal"))


def _create(
    path: Path,
    description: _Description,
    wal_options: WalOptions | None,
    files: FileSystem,
    random_bytes: RandomBytes,
) -> _Description:
    """Create or replace all files of a data directory. It counts as incomplete until the last step."""
    _write(path, description, files)
    for name in ("wal", "state"):
        files.mkdir(path / name)
        for old in files.listdir(path / name):
            files.unlink(path / name / old)
        files.sync_dir(path / name)
    Wal.open(path / "wal", options=wal_options, files=files, new_salt=lambda: random_bytes(8))[0].close()
    description = replace(description, complete=True)
    _write(path, description, files)
    files.sync_dir(path.parent)
    return description


def _reopen(path: Path, found: _Description, ours: Identity | None, files: FileSystem) -> _Description:
    theirs = found.identity
    if ours is not None and theirs.cluster_id != ours.cluster_id:
        raise DataDirError(
            f"{path} belongs to cluster {theirs.cluster_id:x}, this node is of cluster {ours.cluster_id:x}"
        )
    if ours is not None and theirs.member_id != ours.member_id:
        raise DataDirError(
            f"{path} belongs to member {theirs.member_id:x} ({theirs.name}), "
            f"this node is member {ours.member_id:x} ({ours.name})"
        )
    for name in ("wal", "state"):
        if name not in files.listdir(path):
            raise DataLostError(f"{path} has lost its {name} directory")
        # The process that last used this directory might have stopped after a rename, but before it synced the
        # directory.
        files.sync_dir(path / name)
    if not _has_log(path, files):
        raise DataLostError(f"{path / 'wal'} has lost its log")
    _write(path, found, files)
    return found


def _take_lock(path: Path, files: FileSystem) -> int:
    handle = files.open(path / LOCK_FILE, create=True)
    if not files.lock(handle):
        holder = "a command that reads it" if files.lock(handle, is_shared=True) else _holder(handle, files)
        files.close(handle)
        raise DataDirError(f"{path} is in use by {holder}")
    try:
        files.write(handle, b"%-20d\n" % os.getpid(), 0)
    except BaseException:
        files.close(handle)
        raise
    return handle


@contextmanager
def _shared_lock(path: Path, *, advice: str = "") -> Iterator[None]:
    """Keep writers out of a directory without writing to it. A copy might lack the lock file, and then has no writer."""
    file = path / LOCK_FILE
    with ExitStack() as opened:
        with _data_dir_errors(path):
            if has_lock_file := LOCK_FILE in OS_FILES.listdir(path):
                handle = OS_FILES.open(file, is_read_only=True)
                opened.callback(OS_FILES.close, handle)
                if not OS_FILES.lock(handle, is_shared=True):
                    raise DataDirError(f"{path} is in use by {_holder(handle, OS_FILES)}{advice}")
        yield
        if not has_lock_file and file.exists():
            raise DataDirError(f"{path} was opened by another process while it was read{advice}")


def _holder(handle: int, files: FileSystem) -> str:
    return f"process {files.read(handle, 32, 0).decode('ascii', 'replace').strip() or 'unknown'}"


# --- raftkv.json ------------------------------------------------------------------------------------------------------


def _write(path: Path, description: _Description, files: FileSystem) -> None:
    identity = description.identity
    fields: dict[str, Any] = {
        "format": FORMAT,
        "cluster_id": f"{identity.cluster_id:x}",
        "member_id": f"{identity.member_id:x}",
        "name": identity.name,
        "data_id": f"{description.data_id:x}",
        "incarnation": description.incarnation,
        "complete": description.complete,
        "run_ids": " ".join(f"{run_id:x}" for run_id in description.run_ids),
        "first_term": description.first_term,
    }
    fields["checksum"] = checksum(fields)
    replace_file(files, path, _TEMPORARY, FORMAT_FILE, json.dumps(fields, indent=2).encode() + b"\n")


def _read_complete(path: Path, files: FileSystem) -> _Description | None:
    if not path.exists():
        return None
    with _data_dir_errors(path):
        found = _read(path, files) if FORMAT_FILE in files.listdir(path) else None
    return found if found is not None and found.complete else None


def _read(path: Path, files: FileSystem) -> _Description:
    file = path / FORMAT_FILE
    data = read_file(files, file, bytes_max=_FORMAT_FILE_BYTES_MAX)
    try:
        fields = json.loads(data)
        version = fields["format"]
        # Check the format before the checksum, because a newer version might compute the checksum differently.
        if isinstance(version, int) and version > FORMAT:
            raise DataDirError(f"{path} has data format {version}; this version of raftkv reads up to {FORMAT}")
        if fields.pop("checksum") != checksum(fields):
            raise ValueError("the checksum does not match")
        identity = Identity(int(fields["cluster_id"], 16), int(fields["member_id"], 16), fields["name"])
        # An older file has neither of the following fields.
        run_ids = tuple(int(run_id, 16) for run_id in fields.get("run_ids", "").split())
        first_term = Term(*fields["first_term"]) if fields.get("first_term") else None
        data_id = int(fields["data_id"], 16)
        return _Description(identity, data_id, fields["incarnation"], fields["complete"], run_ids, first_term)
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError) as error:
        raise DataLostError(f"{file} is damaged: {error}") from error


def _random_id(random_bytes: RandomBytes) -> int:
    """Return a random 64-bit number that is not 0."""
    return int.from_bytes(random_bytes(8), "big") or 1


@contextmanager
def _data_dir_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except DiskFullError as error:
        raise DataDirError(f"data directory {path} cannot be used: the disk is full") from error
    except FileExistsError as error:
        raise DataDirError(f"{error.filename} is not a directory") from error
    except OSError as error:
        full = error.errno in NO_SPACE
        what = "the disk is full" if full else (error.strerror or str(error))
        where = error.filename or path
        advice = advice_for(path, where) if isinstance(error, PermissionError) else ""
        raise DataDirError(f"data directory {path} cannot be used: {where}: {what}{advice}") from error
