"""The two kinds of storage for the objects of a backup archive: a directory, or a bucket of S3."""

from __future__ import annotations

import errno
import os
import re
import stat
import time
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from queue import Empty, LifoQueue
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.backup.errors import BackupError, Unreadable
from raftkv.errors import ConfigError, Unavailable
from raftkv.system.disk import link_draft, sync_directory, synced_draft

if TYPE_CHECKING:
    from raftkv.net.s3 import Response, S3Client

DRAFTS: Final = ".drafts"
"""Folder for *drafts*: temporary files that get their final name when they are complete."""
DRAFT_AGE_MAX_S: Final = 3600.0
S3_TIMEOUT_S: Final = 10.0
UPLOAD_TIMEOUT_S: Final = 120.0
"""For a large object. On a slow link, the response follows long after the last byte has gone into the socket's buffer."""
LARGE_BYTES: Final = 256 << 10
S3_ATTEMPTS: Final = 7
"""If one request in 20 fails, one object in 10⁹ fails this often. The pauses add up to about 30 s."""
OBJECT_BYTES_MAX: Final = 1 << 30
_OF_ONE_FILE: Final = (errno.EACCES, errno.EPERM, errno.EIO, errno.EISDIR, errno.EBADMSG)
"""Errors that can concern a single file while the rest of the directory works."""
_S3: Final = re.compile(r"s3://([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])(?:/(.*))?")


class ArchiveStore(Protocol):
    """Stores objects by name. `str()` returns its address. All methods are thread-safe, and raise BackupError."""

    def prepare(self) -> None:
        """Make the storage ready for writes."""

    def get(self, name: str) -> bytes | None:
        """Return an object; None if it does not exist. Raises Unreadable if only this object cannot be read."""

    def put(self, name: str, data: bytes, *, replaces: bool = False) -> bool:
        """Store a whole object durably. Returns False if it exists, unless `replaces` is set. The existing object can
        be from an earlier attempt of this call.
        """

    def delete(self, name: str) -> None:
        """Delete an object, if it exists."""

    def names(self, folder: str, *, after: str = "") -> Iterator[str]:
        """Yield the names that begin with `folder/` and are greater than `after`, in ascending order."""

    def close(self) -> None:
        """Close the idle connections."""


def archive_store_at(address: str) -> ArchiveStore:
    """Return the storage with this address, without accessing it. Raises ConfigError if the address is malformed."""
    if (found := _S3.fullmatch(address)) and address.isprintable():
        return Bucket(found[1], (found[2] or "").strip("/"))
    path = address.removeprefix("file://") if address.startswith("file:///") else address
    if not path or "://" in path or path.lower().startswith("s3:") or not path.isprintable():
        shown = "the address" if "@" in address else repr(address)  # It might contain a password.
        raise ConfigError(f"{shown} is not an archive; allowed: a directory, or s3://BUCKET/NAME")
    return Directory(Path(path).absolute())


class Directory:
    """Implements `ArchiveStore`. A file gets its name only when it is complete, by a hard link, which is atomic on NFS, too."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def __str__(self) -> str:
        return str(self._root)

    def prepare(self) -> None:
        """Create the directory, and remove the drafts of killed processes. Its parent is not created, which reveals
        some missing mounts. The others are found by `WorkDirectory.check_archive`, except at the first start.
        """
        with self._errors():
            _make_directory(self._root)
            if _make_directory(self._root / DRAFTS):
                self._give_to_owner(Path(DRAFTS))
            for draft in (self._root / DRAFTS).iterdir():
                with suppress(FileNotFoundError):
                    if draft.stat().st_mtime < time.time() - DRAFT_AGE_MAX_S:
                        draft.unlink()

    def get(self, name: str) -> bytes | None:
        with self._errors():
            try:
                return (self._root / name).read_bytes()
            except FileNotFoundError:
                self._root.stat()
                return None
            except OSError as error:
                if error.errno not in _OF_ONE_FILE:
                    raise
                os.listdir(self._root)
                raise Unreadable(f"the object {name} cannot be read: {error.strerror}") from None

    def put(self, name: str, data: bytes, *, replaces: bool = False) -> bool:
        path, draft = self._root / name, self._root / DRAFTS / uuid.uuid4().hex
        with self._errors(), synced_draft(draft, data, 0o600):
            for parent in reversed(Path(name).parents[:-1]):
                if _make_directory(self._root / parent):
                    self._give_to_owner(parent)
            self._give_to_owner(draft.relative_to(self._root))
            if replaces:
                draft.replace(path)
            is_stored = replaces or link_draft(draft, path)
            sync_directory(path.parent)
            return is_stored

    def delete(self, name: str) -> None:
        with self._errors():
            (self._root / name).unlink(missing_ok=True)
        with suppress(OSError):  # The directory has other files.
            for parent in Path(name).parents[:-1]:
                (self._root / parent).rmdir()

    def names(self, folder: str, *, after: str = "") -> Iterator[str]:
        with self._errors():
            try:
                found = sorted((entry.name, entry.is_dir()) for entry in os.scandir(self._root / folder))
            except FileNotFoundError:
                self._root.stat()
                return
        for last, is_folder in found:
            name = f"{folder}/{last}"
            if is_folder and (name > after or after.startswith(f"{name}/")):
                yield from self.names(name, after=after)
            elif not is_folder and name > after:
                yield name

    def close(self) -> None:
        """Does nothing, because no file stays open between calls."""

    def _give_to_owner(self, path: Path) -> None:
        """Give a new file of root to the owner of the archive, who could not read it otherwise. No link is followed."""
        if os.geteuid() or not (owner := self._root.stat()).st_uid:
            return
        with ExitStack() as opened, suppress(PermissionError):  # NFS can map root to another user.
            opened.callback(os.close, found := os.open(self._root, os.O_RDONLY))
            for part in path.parts:
                flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
                opened.callback(os.close, found := os.open(part, flags, dir_fd=found))
            if stat.S_ISDIR((status := os.fstat(found)).st_mode) or status.st_nlink == 1:
                os.fchown(found, owner.st_uid, owner.st_gid)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            is_named = isinstance(error, PermissionError) and error.filename and DRAFTS not in str(error.filename)
            raise BackupError(f"{error.filename if is_named else self._root}: {error.strerror or error}") from error


def _make_directory(path: Path) -> bool:
    """Create a directory. Returns False if it exists."""
    try:
        path.mkdir(mode=0o700)
    except FileExistsError:
        return False
    sync_directory(path.parent)
    return True


class Bucket:
    """Implements `ArchiveStore` with S3. `raftkv.net.s3` finds the server and the credentials."""

    def __init__(self, bucket: str, prefix: str) -> None:
        self._bucket = bucket
        self._prefix = f"{prefix}/" if prefix else ""
        self._idle: dict[float, LifoQueue[S3Client]] = {S3_TIMEOUT_S: LifoQueue(), UPLOAD_TIMEOUT_S: LifoQueue()}
        """By timeout, one client for each thread that has used the bucket at the same time as others."""
        self._has_responded = False

    def __str__(self) -> str:
        return f"s3://{self._bucket}/{self._prefix}".rstrip("/")

    def prepare(self) -> None:
        """Does nothing, because an operator creates the bucket."""

    def get(self, name: str) -> bytes | None:
        with self._client() as client:
            response = client.call("get_object", Bucket=self._bucket, Key=self._prefix + name)
        if 400 <= response.status <= 500 and response.status not in (404, 429):
            any(self.names("timelines"))  # This raises if the keys or the server are at fault.
            raise Unreadable(f"the object {name} cannot be read: {response.refusal}")
        self._check(response, (200, 404), f"cannot read {name}")
        return response.data if response.status == 200 else None

    def put(self, name: str, data: bytes, *, replaces: bool = False) -> bool:
        condition = {} if replaces else {"IfNoneMatch": "*"}
        with self._client(is_upload=len(data) > LARGE_BYTES) as client:
            response = client.call("put_object", Bucket=self._bucket, Key=self._prefix + name, Body=data, **condition)
        self._check(response, (200, 412), f"cannot write {name}")
        return response.status == 200

    def delete(self, name: str) -> None:
        with self._client() as client:
            response = client.call("delete_object", Bucket=self._bucket, Key=self._prefix + name)
        self._check(response, (200, 204, 404), f"cannot delete {name}")

    def names(self, folder: str, *, after: str = "") -> Iterator[str]:
        start = {"StartAfter": self._prefix + after} if after else {}
        with self._client() as client:
            for page in client.pages(Bucket=self._bucket, Prefix=f"{self._prefix}{folder}/", **start):
                self._check(page, (200,), f"cannot list {folder}")
                yield from (key.removeprefix(self._prefix) for key in page.names)

    def close(self) -> None:
        for idle in self._idle.values():
            with suppress(Empty):
                while True:
                    idle.get_nowait().close()

    @contextmanager
    def _client(self, *, is_upload: bool = False) -> Iterator[S3Client]:
        from raftkv.net.s3 import Limits, S3Client  # botocore is slow to import.

        timeout_s = UPLOAD_TIMEOUT_S if is_upload else S3_TIMEOUT_S
        try:
            client = self._idle[timeout_s].get_nowait()
        except Empty:
            client = S3Client(limits=Limits(timeout_s=timeout_s, attempts=S3_ATTEMPTS, bytes_max=OBJECT_BYTES_MAX))
        client.expects_server = self._has_responded
        try:
            yield client
        except Unavailable as error:
            raise BackupError(f"{self}: {error}") from None
        finally:
            self._idle[timeout_s].put(client)

    def _check(self, response: Response, expected: tuple[int, ...], what: str) -> None:
        self._has_responded = True
        if response.status not in expected or response.code == "NoSuchBucket":
            raise BackupError(f"{self}: {what}: {response.refusal}")
