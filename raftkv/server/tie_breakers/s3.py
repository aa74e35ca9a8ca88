"""Stores the tie-breaker record in an object of Amazon S3, or of a compatible server that supports conditional writes.

`raftkv.node.tie_breaker` explains the record. A *race* of two *rivals* tests whether the server's conditional writes
are atomic (`record._race`).

Source: Amazon S3 user guide, "How to prevent object overwrites with conditional writes".
"""

from __future__ import annotations

import io
import threading
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from raftkv.errors import Outcome, Unavailable
from raftkv.server.tie_breakers.record import NO_COMPARE_AND_SET, PROBE, Stored
from raftkv.system.extras import how_to_install

if TYPE_CHECKING:
    from raftkv.net.s3 import Response, S3Client

RIVAL_WAIT_S: Final = 1.0
"""In a race, a signed write waits at most this long for the other one."""
NO_ETAG: Final = f'"{"0" * 32}"'
WRONG_MD5: Final = "A" * 22 + "=="


class S3Object:
    """Implements `DoubtfulRecordStore` with conditional HTTP requests (`If-Match` and `If-None-Match`).

    Args:
        start: barrier at which the two writes of a race (`rivals`) wait, so that they are sent together. Some faulty
            servers accept both writes only if they arrive within less time than it takes to prepare one.
    """

    def __init__(self, bucket: str, name: str, *, start: threading.Barrier | None = None) -> None:
        self._bucket = bucket
        self._name = name
        self._start = start
        self._client: S3Client | None = None
        self._has_created = False
        self._quotes_etags: bool | None = None
        """Whether the server expects `If-Match` with quotation marks; None until such a write has succeeded."""

    def read(self) -> Stored | None:
        response = self._call("get_object", Key=self._name)
        if response.status == 404 and response.code != "NoSuchBucket":
            return None
        if response.status != 200:
            raise self._refusal(response, Outcome.NOT_APPLIED)
        return Stored(response.data, self._version(response, Outcome.NOT_APPLIED))

    def write(self, data: bytes, version: str | None) -> str | None:
        if version is None:
            return self._put(data, IfNoneMatch="*")
        quotes = self._quotes_etags is not False
        written = self._put(data, IfMatch=version if quotes else version.strip('"'))
        if written is None and self._quotes_etags is None and self._has_version(version):
            # The server has rejected a true condition. Ceph's gateway is reported to do so for a quoted ETag. Other
            # servers never get the form without quotation marks, because they might ignore it as malformed.
            quotes = False
            written = self._put(data, IfMatch=version.strip('"'))
        if written is not None:
            self._quotes_etags = quotes
        return written

    def check_writable(self) -> None:
        """Send a write with a false condition, which a server evaluates only if the caller may write.

        The checksum is wrong, too, because MinIO skips the condition if it cannot read the object. The body is a
        stream, to which `S3Client` adds no checksum of its own.
        """
        response = self._call(
            "put_object", Key=self._name, Body=io.BytesIO(PROBE), IfMatch=NO_ETAG, ContentMD5=WRONG_MD5
        )
        if response.status == 200:
            raise self._error(NO_COMPARE_AND_SET, Outcome.UNKNOWN)
        is_accepted = response.status == 412 or response.code in (
            "BadDigest",
            "InvalidDigest",
            "ConditionalRequestConflict",
        )
        if not is_accepted:
            raise self._refusal(response, Outcome.NOT_APPLIED)

    def with_own_connection(self) -> S3Object:
        return S3Object(self._bucket, self._name)

    def rivals(self) -> tuple[S3Object, S3Object]:
        start = threading.Barrier(2, timeout=RIVAL_WAIT_S)
        return S3Object(self._bucket, self._name, start=start), S3Object(self._bucket, self._name, start=start)

    def undo_creation(self) -> None:
        if self._has_created and (response := self._call("delete_object", Key=self._name)).status >= 300:
            raise self._refusal(response, Outcome.UNKNOWN)

    def has_record_with_prefix(self, prefix: str) -> bool:
        directory = self._name[: self._name.rfind("/") + 1]
        response = self._call("list_objects_v2", Prefix=directory + prefix, MaxKeys=1)
        if response.status != 200:
            raise self._refusal(response, Outcome.NOT_APPLIED)
        return bool(response.names)

    def close(self) -> None:
        if self._client is not None:
            self._client.close()

    def _put(self, data: bytes, **condition: str) -> str | None:
        response = self._call("put_object", Key=self._name, Body=data, **condition)
        if response.status == 412 or (response.status, response.code) == (404, "NoSuchKey"):
            return None
        if response.status != 200:  # Status 409 means that another write is in progress, and that write might fail.
            raise self._refusal(response, Outcome.NOT_APPLIED if 300 <= response.status < 500 else Outcome.UNKNOWN)
        self._has_created |= "IfNoneMatch" in condition
        return self._version(response, Outcome.UNKNOWN)

    def _has_version(self, version: str) -> bool:
        stored = self.read()
        return stored is not None and stored.version == version

    def _version(self, response: Response, outcome: Outcome) -> str:
        """Return the ETag. An empty one is an error, because servers treat an empty `If-Match` as no condition."""
        if not response.etag.strip('" '):
            raise self._error(
                "the response has no ETag, which the record needs; a proxy might have removed it", outcome
            )
        return response.etag

    def _call(self, operation: str, **parameters: object) -> Response:
        try:
            if self._client is None:
                from raftkv.net.s3 import S3Client

                # No retries: a repeated write could fail its own condition, and report a won election as lost.
                self._client = S3Client(self._wait_for_rival)
            return self._client.call(operation, Bucket=self._bucket, **parameters)
        except ModuleNotFoundError as error:
            raise self._error(
                f"no module named {error.name}: {how_to_install('server')}", Outcome.NOT_APPLIED
            ) from None
        except Unavailable as error:
            raise self._error(str(error), error.outcome) from None

    def _wait_for_rival(self) -> None:
        if self._start is not None:
            with suppress(threading.BrokenBarrierError):  # The rival has failed before its write, and reports why.
                self._start.wait()

    def _refusal(self, response: Response, outcome: Outcome) -> Unavailable:
        return self._error(response.refusal, outcome)

    def _error(self, reason: str, outcome: Outcome) -> Unavailable:
        server = f" at {self._client.server}" if self._client is not None and self._client.server else ""
        return Unavailable(f"s3://{self._bucket}/{self._name}{server}: {reason}", outcome=outcome)
