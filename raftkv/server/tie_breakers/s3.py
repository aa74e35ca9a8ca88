"""Stores the tie-breaker record in an object of Amazon S3, or of a compatible server that supports conditional writes.

Source: Amazon S3 user guide, "How to prevent object overwrites with conditional writes".
"""

from __future__ import annotations

import os
import re
import select
import socket
import ssl
from collections.abc import Callable
from datetime import UTC, datetime
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Final
from urllib.parse import quote, urlencode, urlsplit

from raftkv.errors import ConfigError, Outcome, Unavailable
from raftkv.server.tie_breakers.aws import AwsSettings, load_settings, path_of, signed_headers
from raftkv.server.tie_breakers.record import Stored

TIMEOUT_S: Final = 2.0
OBJECT_BYTES_MAX: Final = 64 * 1024
_CODE: Final = re.compile(rb"<Code>([^<]{1,100})</Code>")


class S3Object:
    """Implements the interface `DoubtfulPlace` with conditional HTTP requests (`If-Match` and `If-None-Match`).

    Credentials are read for every request, because temporary credentials are replaced regularly.
    """

    def __init__(
        self, bucket: str, name: str, *, settings: Callable[[], AwsSettings] = lambda: load_settings(os.environ)
    ) -> None:
        self._bucket = bucket
        self._name = name
        self._settings = settings
        self._connection: HTTPConnection | None = None
        self._origin = ""
        self._has_created = False
        self._quotes_etags: bool | None = None
        """Whether the server expects `If-Match` with quotation marks; None until such a write has succeeded."""

    def read(self) -> Stored | None:
        status, etag, body = self._request("GET", {}, b"")
        if status == 404 and b"NoSuchBucket" not in body:
            return None
        if status != 200:
            raise self._refusal(status, body, Outcome.NOT_APPLIED)
        return Stored(body, self._version(etag, Outcome.NOT_APPLIED))

    def write(self, data: bytes, version: str | None) -> str | None:
        if version is None:
            return self._put(data, {"if-none-match": "*"})
        quotes = self._quotes_etags is not False
        written = self._put(data, {"if-match": version if quotes else version.strip('"')})
        if written is None and self._quotes_etags is None and self._has_version(version):
            # The server has rejected a true condition. Ceph's gateway is reported to do so for a quoted ETag. Other
            # servers never get the form without quotation marks, because they might ignore it as malformed.
            quotes = False
            written = self._put(data, {"if-match": version.strip('"')})
        if written is not None:
            self._quotes_etags = quotes
        return written

    def rival(self) -> S3Object:
        return S3Object(self._bucket, self._name, settings=self._settings)

    def undo_creation(self) -> None:
        if not self._has_created:
            return
        status, _, body = self._request("DELETE", {}, b"")
        if status >= 300:
            raise self._refusal(status, body, Outcome.UNKNOWN)

    def has_neighbour(self, prefix: str) -> bool:
        directory = self._name[: self._name.rfind("/") + 1]
        # The signature requires that the parameters are sorted by name.
        query = {"list-type": "2", "max-keys": "1", "prefix": directory + prefix}
        status, _, body = self._request("GET", {}, b"", name="", query=urlencode(query, quote_via=quote, safe="-_.~"))
        if status != 200:
            raise self._refusal(status, body, Outcome.NOT_APPLIED)
        return b"<Contents>" in body

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _put(self, data: bytes, condition: dict[str, str]) -> str | None:
        status, etag, body = self._request("PUT", condition, data)
        if status == 412 or (status == 404 and b"NoSuchKey" in body):
            return None
        if status != 200:  # Status 409 means that another write is in progress, and that write might fail.
            raise self._refusal(status, body, Outcome.UNKNOWN if status >= 500 else Outcome.NOT_APPLIED)
        self._has_created |= "if-none-match" in condition
        return self._version(etag, Outcome.UNKNOWN)

    def _has_version(self, version: str) -> bool:
        stored = self.read()
        return stored is not None and stored.version == version

    def _version(self, etag: str, outcome: Outcome) -> str:
        """Raises Unavailable if the ETag is empty, because servers treat an empty `If-Match` as no condition."""
        if not etag.strip('" '):
            text = "the response has no ETag, which the record needs; a proxy might have removed it"
            raise Unavailable(f"s3://{self._bucket}/{self._name}: {text}", outcome=outcome)
        return etag

    def _request(
        self, method: str, headers: dict[str, str], body: bytes, *, name: str | None = None, query: str = ""
    ) -> tuple[int, str, bytes]:
        """Send an HTTP request, and return the status, the ETag and the body of the response. If `name` is None, the
        request is for the object that contains the tie-breaker's record. If `name` is an empty string, the request is
        for the whole bucket. Otherwise, `name` is the name of another object in the bucket.

        Raises:
            Unavailable: there is no response, or the settings are invalid.
        """
        outcome = Outcome.NOT_APPLIED
        try:
            settings = self._settings()
            origin, path = _place(settings, self._bucket, self._name if name is None else name)
            connection = self._connected(origin, settings)
            headers = {"host": urlsplit(origin).netloc, **headers}
            headers = signed_headers(settings, method, path, headers, body, datetime.now(UTC), query=query)
            outcome = Outcome.UNKNOWN
            target = f"{path}?{query}" if query else path
            connection.request(method, target, body=body or None, headers=headers)
            response = connection.getresponse()
            found = response.status, response.headers.get("ETag", ""), response.read(OBJECT_BYTES_MAX)
            if response.status >= 400:
                self.close()  # The server might close the connection before it has read the request's body.
            return found
        except (OSError, HTTPException, ConfigError, ValueError) as error:
            self.close()
            reason = error.strerror if isinstance(error, OSError) and error.strerror else str(error)
            where = f"s3://{self._bucket}/{self._name}"
            raise Unavailable(f"{where}: {reason or type(error).__name__}", outcome=outcome) from None

    def _connected(self, origin: str, settings: AwsSettings) -> HTTPConnection:
        """Return an open connection. Servers close idle connections after some seconds, so a new connection might be
        needed.
        """
        if self._connection is not None and (self._origin != origin or _is_closed(self._connection)):
            self.close()
        if self._connection is None:
            url = urlsplit(origin)
            host = url.hostname or ""
            if url.scheme == "https":
                context = ssl.create_default_context(cafile=settings.ca_bundle or None)
                self._connection = HTTPSConnection(host, url.port, timeout=TIMEOUT_S, context=context)
            else:
                self._connection = HTTPConnection(host, url.port, timeout=TIMEOUT_S)
            self._origin = origin
            self._connection.connect()
            self._connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self._connection

    def _refusal(self, status: int, body: bytes, outcome: Outcome) -> Unavailable:
        code = found[1].decode("latin-1") if (found := _CODE.search(body)) else "no reason given"
        return Unavailable(f"s3://{self._bucket}/{self._name}: HTTP status {status}, {code}", outcome=outcome)


def _place(settings: AwsSettings, bucket: str, name: str) -> tuple[str, str]:
    """Return the origin and the path of the URL of an S3 object. A bucket name with dots must be part of the path,
    because Amazon's certificates do not cover it as a host name.
    """
    if settings.endpoint:
        return settings.endpoint, path_of(f"{bucket}/{name}")
    host = f"s3.{settings.region}.amazonaws.com"
    return (
        (f"https://{host}", path_of(f"{bucket}/{name}"))
        if "." in bucket
        else (f"https://{bucket}.{host}", path_of(name))
    )


def _is_closed(connection: HTTPConnection) -> bool:
    """Return whether the server has closed an idle connection. An idle connection becomes readable only when the server
    has closed it.
    """
    if connection.sock is None:
        return True
    poll = select.poll()
    poll.register(connection.sock, select.POLLIN)
    return bool(poll.poll(0))
