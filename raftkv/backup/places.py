"""The places that can hold the objects of an archive: a directory, or a bucket of S3."""

from __future__ import annotations

import os
import re
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from queue import Empty, LifoQueue
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.backup.errors import BackupError
from raftkv.disk import link_draft, sync_directory, synced_draft
from raftkv.errors import ConfigError, Unavailable

if TYPE_CHECKING:
    from raftkv.server.tie_breakers.aws import Response, S3Client

DRAFTS: Final = ".drafts"
DRAFT_AGE_MAX_S: Final = 3600.0
S3_TIMEOUT_S: Final = 10.0
OBJECT_BYTES_MAX: Final = 1 << 30
_S3: Final = re.compile(r"s3://([a-z0-9][a-z0-9.-]{1,61}[a-z0-9])(?:/(.*))?")


class Place(Protocol):
    """Stores objects by name. `str()` returns its address. All methods are thread-safe, and raise BackupError."""

    def prepare(self) -> None:
        """Make the place ready for writes."""

    def get(self, name: str) -> bytes | None:
        """Return an object; None if it does not exist."""

    def put(self, name: str, data: bytes, *, replaces: bool = False) -> bool:
        """Store a whole object durably. Returns False if it exists, unless `replaces` is set."""

    def delete(self, name: str) -> None:
        """Delete an object, if it exists."""

    def names(self, folder: str, *, after: str = "") -> Iterator[str]:
        """Yield the names that begin with `folder/` and are greater than `after`, in ascending order."""

    def close(self) -> None:
        """Close the idle connections."""


def place_at(address: str) -> Place:
    """Return the place with this address, without accessing it. Raises ConfigError if the address is malformed."""
    if (found := _S3.fullmatch(address)) and address.isprintable():
        return Bucket(found[1], (found[2] or "").strip("/"))
    path = address.removeprefix("file://") if address.startswith("file:///") else address
    if not path or "://" in path or not path.isprintable():
        shown = "the address" if "@" in address else repr(address)  # It might contain a password.
        raise ConfigError(f"{shown} is not an archive; allowed: a directory, or s3://BUCKET/NAME")
    return Directory(Path(path).absolute())


class Directory:
    """Implements `Place`. A file gets its name only when it is complete, by a hard link, which is atomic on NFS, too."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def __str__(self) -> str:
        return str(self._root)

    def prepare(self) -> None:
        """Create the directory, and remove the drafts of killed processes. Its parent is not created, which reveals
        some missing mounts. The others are found by `WorkDirectory.check_archive`, except at the first start.
        """
        with self._errors():
            for directory in (self._root, self._root / DRAFTS):
                _make_directory(directory)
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

    def put(self, name: str, data: bytes, *, replaces: bool = False) -> bool:
        path, draft = self._root / name, self._root / DRAFTS / uuid.uuid4().hex
        with self._errors(), synced_draft(draft, data, 0o600):
            for parent in reversed(Path(name).parents[:-1]):
                _make_directory(self._root / parent)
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

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise BackupError(f"{self._root}: {error.strerror or error}") from error


def _make_directory(path: Path) -> None:
    with suppress(FileExistsError):
        path.mkdir(mode=0o700)
        sync_directory(path.parent)


class Bucket:
    """Implements `Place` with S3. The server and the credentials are found as for a tie-breaker."""

    def __init__(self, bucket: str, prefix: str) -> None:
        self._bucket = bucket
        self._prefix = f"{prefix}/" if prefix else ""
        self._idle: LifoQueue[S3Client] = LifoQueue()
        """One client for each thread that has used the bucket at the same time as others."""

    def __str__(self) -> str:
        return f"s3://{self._bucket}/{self._prefix}".rstrip("/")

    def prepare(self) -> None:
        """Does nothing, because an operator creates the bucket."""

    def get(self, name: str) -> bytes | None:
        response = self._call("get_object", (200, 404), Key=self._prefix + name)
        return response.data if response.status == 200 else None

    def put(self, name: str, data: bytes, *, replaces: bool = False) -> bool:
        condition = {} if replaces else {"IfNoneMatch": "*"}
        return self._call("put_object", (200, 412), Key=self._prefix + name, Body=data, **condition).status == 200

    def delete(self, name: str) -> None:
        self._call("delete_object", (200, 204, 404), Key=self._prefix + name)

    def names(self, folder: str, *, after: str = "") -> Iterator[str]:
        while True:
            start = {"StartAfter": self._prefix + after} if after else {}
            page = self._call("list_objects_v2", (200,), Prefix=f"{self._prefix}{folder}/", **start)
            for key in page.names:
                after = key.removeprefix(self._prefix)
                yield after
            if not page.is_truncated:
                return
            if not page.names:
                raise BackupError(f"{self}: the server has returned an empty page of an unfinished list")

    def close(self) -> None:
        with suppress(Empty):
            while True:
                self._idle.get_nowait().close()

    def _call(self, operation: str, expected: tuple[int, ...], **parameters: object) -> Response:
        from raftkv.server.tie_breakers.aws import S3Client  # botocore is slow to import.

        try:
            client = self._idle.get_nowait()
        except Empty:
            client = S3Client(lambda: None, timeout_s=S3_TIMEOUT_S, bytes_max=OBJECT_BYTES_MAX)
        try:
            response = client.call(operation, Bucket=self._bucket, **parameters)
        except Unavailable as error:
            raise BackupError(f"{self}: {error}") from None
        finally:
            self._idle.put(client)
        if response.status not in expected or response.code == "NoSuchBucket":
            raise BackupError(f"{self}: {operation}: HTTP status {response.status}, {response.code[:100]}")
        return response
